//! `steadfast certs`: creates a CA and signs node and client certificates.
//!
//! ```text
//!   ca.pem           the trust anchor             all nodes and clients
//!   ca.key           signs more                   nobody else
//!   db1.example.pem  a certificate and its key    that node
//!   client-app.pem   the same, for clients alone  that client
//! ```
//!
//! Files are replaced atomically, so a running node never reads half of one. The CA's name is
//! derived from its key, so the key alone is enough to sign again.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use steadfast_client::tls::without_byte_order_marks;
use steadfast_sys::clock::{Clock, SystemClock};
use time::{Duration, OffsetDateTime};
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

pub const HELP: &str = "\
Creates a CA and TLS certificates for nodes and clients.

Examples:
  steadfast certs db1.example db2.example db3.example --client app
  steadfast certs db4.example --dir certs            another node, with the same CA
  steadfast certs db1.example,10.0.0.1               one node with two addresses
  steadfast certs '*.nodes.example'                  one file for all nodes of a domain
  steadfast certs db1.example db2.example --new-ca   a new CA; the old one stays trusted

Each file is for one host: pass it as --tls-cert on a node, or --cert on a client. Pass ca.pem as
--tls-ca and --ca. ca.key signs new certificates: keep it off the nodes.

To renew them, run the command again. A certificate keeps its other names, unless you delete its file
first. Nodes reload the files within seconds, without a restart.";

/// Validity of a CA, in days.
const CA_DAYS: u32 = 3650;
/// How far certificates are backdated, to allow for clock skew.
const BACKDATE: Duration = Duration::hours(1);
/// File modes: world-readable, and owner only.
const PUBLIC_MODE: u32 = 0o644;
const SECRET_MODE: u32 = 0o600;

/// The flags of `steadfast certs`.
#[derive(Clone, Debug, clap::Args)]
pub struct CertsFlags {
    /// A node's host names and IP addresses, comma-separated
    #[arg(value_name = "HOST[,HOST...]")]
    nodes: Vec<String>,

    /// Also create a client certificate with this name
    #[arg(long = "client", value_name = "NAME")]
    clients: Vec<String>,

    /// Output directory
    #[arg(long, value_name = "DIR", default_value = "certs")]
    dir: PathBuf,

    /// Validity of node and client certificates, in days
    #[arg(long, value_name = "DAYS", default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: u32,

    /// Sign with a new CA; the old one stays in ca.pem, after it, during the rotation
    #[arg(long)]
    new_ca: bool,
}

/// The hosts or clients on the command line cannot have certificates.
#[derive(Debug, thiserror::Error)]
pub enum CertificateNameError {
    #[error("no hosts given; list the nodes' hosts: steadfast certs db1.example db2.example")]
    Missing,
    #[error("{0:?} is not a host name or IP address; omit the port. Nothing was created")]
    Invalid(String),
    #[error("two files would be named {0}.pem: use a unique name for each node and client. Nothing was created")]
    SharedFile(String),
}

/// What the nodes of a cluster on this machine share.
#[derive(Clone, Debug)]
pub(crate) struct DevClusterCertificates {
    pub(crate) ca: PathBuf,
    pub(crate) node: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CertificateSubjectKind<'a> {
    /// A node with these host names.
    Node(&'a [&'a str]),
    Client(&'a str),
}

pub fn run(flags: &CertsFlags) -> anyhow::Result<()> {
    let had_ca = flags.dir.join("ca.key").exists();
    let made = create_certificates(flags)?;
    let CertsFlags { dir, days, .. } = flags;
    let mut text = format!("in {}:\n", dir.display());
    text += "  ca.pem  for --tls-ca on nodes and --ca on clients\n";
    for (name, flag) in made {
        text += &format!("  {name}  {flag}, for {days} days\n");
    }
    text += "  ca.key  signs new certificates: keep it off the nodes\n";
    if !had_ca {
        text +=
            "This is a new CA. To renew the certificates of a running cluster, give --dir with its ca.key instead.\n";
    }
    let written = std::io::stdout().lock().write_all(text.as_bytes());
    written.context("the files were created, but printing the summary failed")
}

impl DevClusterCertificates {
    pub(crate) fn create(dir: &Path) -> anyhow::Result<Self> {
        let nodes = vec!["localhost".to_owned()];
        let (dir, clients) = (dir.to_owned(), Vec::new());
        create_certificates(&CertsFlags { nodes, clients, dir: dir.clone(), days: 365, new_ca: false })?;
        Ok(Self { ca: dir.join("ca.pem"), node: dir.join("localhost.pem") })
    }
}

/// Returns the names of the new files, each with the setting that uses it.
fn create_certificates(flags: &CertsFlags) -> anyhow::Result<Vec<(String, &'static str)>> {
    let nodes: Vec<Vec<&str>> = flags.nodes.iter().map(|node| node.split(',').collect()).collect();
    let holders = nodes.iter().map(|names| CertificateSubjectKind::Node(names));
    let holders: Vec<_> = holders.chain(flags.clients.iter().map(|it| CertificateSubjectKind::Client(it))).collect();
    validate_subjects(&holders)?;
    let dir = &flags.dir;
    fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let ca = load_or_create_ca(dir, flags.new_ca)?;
    let mut made = Vec::new();
    for holder in holders {
        let (name, flag) = match holder {
            CertificateSubjectKind::Node(names) => (format!("{}.pem", file_stem(names[0])), "--tls-cert of this node"),
            CertificateSubjectKind::Client(name) => (format!("client-{name}.pem"), "--cert of this client"),
        };
        let (key, path) = (generate_key()?, dir.join(&name));
        let params = match holder {
            CertificateSubjectKind::Node(given) => {
                // Clients may reach the node by any name that it had.
                let before = read_host_names(&path).unwrap_or_default();
                let kept = before.iter().map(String::as_str).filter(|it| !given.contains(it));
                let names = Vec::from_iter(given.iter().copied().chain(kept));
                certificate_params(CertificateSubjectKind::Node(&names), flags.days)?
            }
            CertificateSubjectKind::Client(_) => certificate_params(holder, flags.days)?,
        };
        write_atomically(&path, &(params.signed_by(&key, &ca)?.pem() + &key.serialize_pem()), SECRET_MODE)?;
        made.push((name, flag));
    }
    Ok(made)
}

/// Returns the names and IP addresses that the certificate at `path` is valid for, if there is one.
fn read_host_names(path: &Path) -> Option<BTreeSet<String>> {
    let der = CertificateDer::from_pem_slice(&fs::read(path).ok()?).ok()?;
    let certificate = Certificate::from_der(&der).ok()?;
    let (_is_critical, names) = certificate.tbs_certificate().get_extension::<SubjectAltName>().ok()??;
    Some(names.0.iter().filter_map(format_host_name).collect())
}

fn format_host_name(name: &GeneralName) -> Option<String> {
    if let GeneralName::DnsName(name) = name {
        return Some(name.to_string().to_ascii_lowercase());
    }
    let GeneralName::IpAddress(octets) = name else { return None };
    let v4 = <[u8; 4]>::try_from(octets.as_bytes()).map(IpAddr::from);
    let v6 = <[u8; 16]>::try_from(octets.as_bytes()).map(IpAddr::from);
    Some(v4.or(v6).ok()?.to_string())
}

fn file_stem(host: &str) -> String {
    host.replace('*', "wildcard")
}

/// Rejects names that are invalid in a certificate or would share a file.
fn validate_subjects(holders: &[CertificateSubjectKind<'_>]) -> Result<(), CertificateNameError> {
    if holders.is_empty() {
        return Err(CertificateNameError::Missing);
    }
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
    let mut files = BTreeSet::new();
    for holder in holders {
        let (names, file) = match holder {
            CertificateSubjectKind::Node(names) => (*names, file_stem(names[0])),
            CertificateSubjectKind::Client(name) => (std::slice::from_ref(name), format!("client-{name}")),
        };
        for name in names {
            let is_node = matches!(holder, CertificateSubjectKind::Node(_));
            let domain = name.strip_prefix("*.").filter(|domain| is_node && domain.contains('.')).unwrap_or(name);
            let is_name = domain.starts_with(|c: char| c.is_ascii_alphanumeric()) && domain.bytes().all(plain);
            if !is_name && name.parse::<IpAddr>().is_err() {
                return Err(CertificateNameError::Invalid((*name).to_owned()));
            }
        }
        if !files.insert(file.clone()) || file == "ca" {
            return Err(CertificateNameError::SharedFile(file));
        }
    }
    Ok(())
}

fn load_or_create_ca(dir: &Path, is_new: bool) -> anyhow::Result<Issuer<'static, KeyPair>> {
    let (certificate, secret) = (dir.join("ca.pem"), dir.join("ca.key"));
    let before = match fs::read_to_string(&certificate) {
        Ok(text) => Some(text),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        Err(error) => {
            return Err(error).with_context(|| format!("{} cannot be read", certificate.display()));
        }
    };
    if !is_new && let Some(trusted) = &before {
        let key = fs::read_to_string(&secret)
            .with_context(|| format!("{} cannot be read; the CA needs it to sign certificates", secret.display()))?;
        let key = KeyPair::from_pem(&key).with_context(|| format!("{} is not a private key", secret.display()))?;
        anyhow::ensure!(
            has_ca_of(trusted, &key),
            "{} has no CA that this command made with {}, so nodes would refuse the certificates; put the right \
             files back, sign with your own CA's tools, or replace the CA with --new-ca. Nothing was created",
            certificate.display(),
            secret.display()
        );
        return Ok(Issuer::new(ca_params(&key)?, key));
    }
    anyhow::ensure!(
        is_new || !secret.exists(),
        "{} is missing, and a new CA would overwrite {}; copy the certificate back from a node, or move the key \
         away. Nothing was created",
        certificate.display(),
        secret.display()
    );
    let key = generate_key()?;
    let params = ca_params(&key)?;
    let text = params.self_signed(&key)?.pem() + &before.unwrap_or_default();
    write_atomically(&secret, &key.serialize_pem(), SECRET_MODE)?;
    write_atomically(&certificate, &text, PUBLIC_MODE)?;
    Ok(Issuer::new(params, key))
}

/// Generates a P-256 key. With rcgen's default, P-384, each handshake costs milliseconds.
fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

fn ca_name(key: &KeyPair) -> String {
    let id: String =
        CertificateParams::default().key_identifier(key).iter().take(4).map(|it| format!("{it:02x}")).collect();
    format!("steadfast CA {id}")
}

/// Whether a certificate in `pem` has the name under which `key` signs.
fn has_ca_of(pem: &str, key: &KeyPair) -> bool {
    let (pem, name) = (without_byte_order_marks(pem.as_bytes()), ca_name(key));
    let mut certificates = CertificateDer::pem_slice_iter(&pem).map_while(Result::ok);
    certificates.any(|der| der.windows(name.len()).any(|bytes| bytes == name.as_bytes()))
}

fn ca_params(key: &KeyPair) -> anyhow::Result<CertificateParams> {
    let mut params = params_valid_for(CA_DAYS, Vec::new())?;
    params.distinguished_name.push(DnType::CommonName, ca_name(key));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn certificate_params(holder: CertificateSubjectKind<'_>, days: u32) -> anyhow::Result<CertificateParams> {
    use ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    let (name, reached_by, purposes) = match holder {
        CertificateSubjectKind::Node(names) => {
            // For clients on the node's own machine.
            let all = names.iter().chain(&["localhost", "127.0.0.1", "::1"]);
            let all: BTreeSet<_> = all.map(|&name| name.to_owned()).collect();
            (names[0], all.into_iter().collect(), vec![ServerAuth, ClientAuth])
        }
        CertificateSubjectKind::Client(name) => (name, Vec::new(), vec![ClientAuth]),
    };
    let mut params = params_valid_for(days, reached_by)?;
    params.distinguished_name.push(DnType::CommonName, name);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = purposes;
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

fn params_valid_for(days: u32, reached_by: Vec<String>) -> anyhow::Result<CertificateParams> {
    let now = i64::try_from(SystemClock.wall_ms() / 1_000)?;
    let now = OffsetDateTime::from_unix_timestamp(now)?;
    let mut params = CertificateParams::new(reached_by)?;
    params.not_before = now - BACKDATE;
    params.not_after = now + Duration::days(days.into());
    params.distinguished_name = rcgen::DistinguishedName::new();
    Ok(params)
}

fn write_atomically(path: &Path, text: &str, mode: u32) -> anyhow::Result<()> {
    let new = path.with_extension("new");
    let written = || {
        // A leftover file may have wider permissions.
        drop(fs::remove_file(&new));
        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&new)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&new, path)
    };
    written().with_context(|| format!("{} cannot be written", path.display()))
}

/// Does what `steadfast certs` does with these arguments, but prints nothing.
pub fn create_certificates_from_args(dir: &Path, words: &[&str]) -> anyhow::Result<()> {
    use clap::{Args, FromArgMatches};
    let command = CertsFlags::augment_args(clap::Command::new("certs").no_binary_name(true));
    let flags = CertsFlags::from_arg_matches(&command.try_get_matches_from(words)?)?;
    create_certificates(&CertsFlags { dir: dir.to_owned(), ..flags }).map(drop)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn cert_generation_refuses_invalid_names_before_creating_files() {
        let root = tempfile::tempdir().expect("a directory");
        let dir = root.path().join("certs");
        for bad in [
            &[][..],
            &["db1:7301"],
            &["db1,"],
            &["-x"],
            &["../db1"],
            &["a b"],
            &["ca"],
            &["a", "a,b"],
            &["client-a", "--client", "a"],
        ] {
            assert!(create_certificates_from_args(&dir, bad).is_err(), "{bad:?}");
        }
        assert!(!dir.exists());
    }

    #[test]
    fn a_renewed_certificate_keeps_its_other_names() {
        let root = tempfile::tempdir().expect("a directory");
        for names in ["db1,10.0.0.1,cache", "db1", "db1,new"] {
            create_certificates_from_args(root.path(), &[names]).expect("they are valid");
        }
        let names = read_host_names(&root.path().join("db1.pem")).expect("it has names");
        assert_eq!(Vec::from_iter(names), ["10.0.0.1", "127.0.0.1", "::1", "cache", "db1", "localhost", "new"]);
    }

    #[test]
    fn existing_ca_signs_later_certificates() {
        let root = tempfile::tempdir().expect("a directory");
        let read = |name: &str| fs::read_to_string(root.path().join(name)).expect("it is there");
        create_certificates_from_args(root.path(), &["db1,10.0.0.1,::1"]).expect("a first node");
        let before = (read("ca.pem"), read("ca.key"), read("db1.pem"));
        create_certificates_from_args(root.path(), &["db2", "--client", "app"]).expect("more");
        assert_eq!((read("ca.pem"), read("ca.key"), read("db1.pem")), before);
        for (name, expected) in [("ca.key", 0o600), ("client-app.pem", 0o600)] {
            let mode = fs::metadata(root.path().join(name)).expect("it is there").permissions().mode();
            assert_eq!(mode & 0o777, expected, "{name}");
        }
    }

    #[test]
    fn ca_key_without_its_certificate_is_neither_replaced_nor_used() {
        let root = tempfile::tempdir().expect("a directory");
        let (own, other) = (root.path().join("own"), root.path().join("other"));
        for dir in [&own, &other] {
            create_certificates_from_args(dir, &["db1"]).expect("a first node");
        }
        let key = fs::read(own.join("ca.key")).expect("it is there");
        fs::rename(own.join("ca.pem"), other.join("ca.pem")).expect("it can be moved");
        for dir in [&own, &other] {
            assert!(create_certificates_from_args(dir, &["db2"]).is_err(), "{}", dir.display());
            assert!(!dir.join("db2.pem").exists());
        }
        assert_eq!(fs::read(own.join("ca.key")).expect("it is there"), key);
        create_certificates_from_args(&other, &["db1", "--new-ca"]).expect("a new CA");
        create_certificates_from_args(&other, &["db2"]).expect("the new CA signs");
    }
}
