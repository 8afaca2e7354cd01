//! Takes whole files to S3 and back, and encrypts them, for `steadfast backup`, `stream` and `restore`.
//!
//! An error is one line on standard error, which the calling command shows.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result, bail};

use self::s3::Folder;

mod key;
mod s3;

const USAGE: &str = "\
steadfast runs this program for what is encrypted or in S3. To make a key:

  steadfast-storage keygen backup.key

It writes the secret key, which restores, to that file, and prints the public one, which is enough to encrypt.";

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let words: Vec<_> = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()).collect();
    match run(&Vec::from_iter(words.iter().map(String::as_str))).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // The libraries' errors repeat their causes.
            let mut causes: Vec<String> = error.chain().map(ToString::to_string).collect();
            causes.dedup_by(|cause, error| error.contains(cause.as_str()));
            let said = causes.join(": ");
            let element = |name| said.split_once(&format!("<{name}>"))?.1.split_once('<').map(|(text, _)| text);
            match element("Code").zip(element("Message")) {
                Some((code, message)) => eprintln!("the store answers {code}: {message}"),
                None => eprintln!("{said}"),
            }
            ExitCode::FAILURE
        }
    }
}

async fn run(words: &[&str]) -> Result<()> {
    let names = || io::stdin().lines().collect::<io::Result<Vec<_>>>();
    match *words {
        ["keygen", path] => println!("{}", key::generate(Path::new(path))?),
        ["encrypt", key] => key::encrypt(Path::new(key), io::stdin().lock(), io::stdout().lock())?,
        ["list", folder] => {
            let mut out = io::BufWriter::new(io::stdout());
            let [after, before] =
                ["STEADFAST_LIST_AFTER", "STEADFAST_LIST_BEFORE"].map(|name| std::env::var(name).ok());
            let files = Folder::open(folder)?.list(after.as_deref(), before.as_deref()).await?;
            files.iter().try_for_each(|(bytes, name)| writeln!(out, "{bytes} {name}"))?;
            out.flush()?;
        }
        ["put", address] => {
            let (folder, name) = address.rsplit_once('/').context("the address names no file")?;
            Folder::open(folder)?.put(name, File::from(io::stdin().as_fd().try_clone_to_owned()?)).await?;
        }
        ["fetch", from, to] => fetch(from, Path::new(to), None, &names()?).await?,
        ["fetch", from, to, key] => fetch(from, Path::new(to), Some(Path::new(key)), &names()?).await?,
        ["delete", folder] => Folder::open(folder)?.delete(names()?).await?,
        _ => bail!("{USAGE}"),
    }
    Ok(())
}

/// Puts a readable copy of each file into the directory `to`, under the same name.
async fn fetch(from: &str, to: &Path, key: Option<&Path>, names: &[String]) -> Result<()> {
    let identities = key.map(key::identities).transpose()?;
    let is_remote = from.starts_with(s3::SCHEME);
    if is_remote {
        Folder::open(from)?.get_all(names, to).await?;
    }
    for name in names {
        let (original, copy) = (if is_remote { to } else { Path::new(from) }.join(name), to.join(name));
        match identities.as_ref().filter(|_| name.ends_with(".age")) {
            Some(identities) => {
                let (encrypted, plain) = (File::open(&original).with_context(|| name.clone())?, to.join("plain"));
                key::decrypt(identities, encrypted, File::create(&plain)?).with_context(|| name.clone())?;
                fs::rename(plain, copy)?;
            }
            None if is_remote => {}
            None => drop(fs::copy(original, copy).with_context(|| name.clone())?),
        }
    }
    Ok(())
}
