//! Encryption in the format of [age](https://age-encryption.org), whose own tools read these files too.

use std::fs::{self, OpenOptions};
use std::io::{self, BufReader, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use age::secrecy::ExposeSecret;
use age::{DecryptError, Decryptor, Encryptor, Identity, Recipient, pq, x25519};
use anyhow::{Context, Result, anyhow, bail, ensure};

/// Writes a new secret key to a new file, and returns the public key.
pub fn generate(path: &Path) -> Result<pq::Recipient> {
    let (identity, unwritten) = (pq::Identity::generate(), || format!("{} cannot be created", path.display()));
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path).with_context(unwritten)?;
    writeln!(file, "# public key: {}\n{}", identity.to_public(), identity.to_string().expose_secret())?;
    file.sync_all()?;
    Ok(identity.to_public())
}

/// Returns the lines of a key file that are not comments, however an editor has saved it.
fn key_lines(path: &Path) -> Result<Vec<String>> {
    let bytes = fs::read(path).with_context(|| format!("the key {} cannot be read", path.display()))?;
    // Keys are ASCII. So this drops byte order marks, and the zeros of UTF-16.
    let text = String::from_iter(bytes.into_iter().filter(|byte| (1..0x80).contains(byte)).map(char::from));
    let lines = text.split(['\r', '\n']).map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    Ok(lines.map(str::to_owned).collect())
}

fn no_key(path: &Path) -> anyhow::Error {
    anyhow!("{} does not hold keys of age, one on each line; `steadfast-storage keygen FILE` makes one", path.display())
}

fn recipient(line: &str) -> Option<Box<dyn Recipient>> {
    let classic = line.parse().or_else(|_| line.parse().map(|it: x25519::Identity| it.to_public()));
    let post_quantum = line.parse().or_else(|_| line.parse().map(|it: pq::Identity| it.to_public()));
    classic.map(|it| Box::new(it) as _).or_else(|_| post_quantum.map(|it| Box::new(it) as _)).ok()
}

fn identity(line: &str) -> Option<Box<dyn Identity>> {
    let classic = line.parse::<x25519::Identity>().map(|it| Box::new(it) as _);
    classic.or_else(|_| line.parse::<pq::Identity>().map(|it| Box::new(it) as _)).ok()
}

/// Encrypts to all keys in a file, secret or public.
pub fn encrypt(key: &Path, mut input: impl Read, output: impl Write) -> Result<()> {
    let recipients: Option<Vec<_>> = key_lines(key)?.iter().map(|line| recipient(line)).collect();
    let recipients = recipients.filter(|it| !it.is_empty()).ok_or_else(|| no_key(key))?;
    let encryptor = Encryptor::with_recipients(recipients.iter().map(AsRef::as_ref))
        .with_context(|| format!("the keys in {} cannot be used together", key.display()))?;
    let mut encrypted = encryptor.wrap_output(output)?;
    io::copy(&mut input, &mut encrypted)?;
    Ok(encrypted.finish()?.flush()?)
}

pub fn identities(key: &Path) -> Result<Vec<Box<dyn Identity>>> {
    let identities: Vec<_> = key_lines(key)?.iter().filter_map(|line| identity(line)).collect();
    ensure!(!identities.is_empty(), "{} has no secret key, which begins with AGE-SECRET-KEY", key.display());
    Ok(identities)
}

/// Decrypts a whole file. One that was cut or altered is an error.
pub fn decrypt(identities: &[Box<dyn Identity>], input: impl Read, mut output: impl Write) -> Result<()> {
    let decryptor = Decryptor::new_buffered(BufReader::new(input)).context("it is no file of age")?;
    let mut plain = match decryptor.decrypt(identities.iter().map(AsRef::as_ref)) {
        Err(DecryptError::NoMatchingKeys) => bail!("it was encrypted with another key"),
        opened => opened.context("it is damaged")?,
    };
    io::copy(&mut plain, &mut output).context("it is damaged, or TMPDIR is full")?;
    Ok(())
}
