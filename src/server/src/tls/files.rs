//! Loads and validates the certificate files. Errors name the setting, the file and the remedy.

use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::{NoClientAuth, ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{CertificateError, ClientConfig, Error, RootCertStore, ServerConfig};
use steadfast_client::tls::{provider, without_byte_order_marks};
use steadfast_config::{ConfigError, TlsSettings};
use steadfast_sys::clock::{Clock, SystemClock};

use super::chain::{chain_expiry_s, has_host_names, is_ca, is_version_1, put_own_certificate_first};
use super::verifier::PeerCertVerifier;

const VERSION_1: &str = "it is of X.509 version 1, which has no host names; sign it again with them, as with `openssl x509 -req \
                         -extfile <(echo subjectAltName=DNS:HOST)`, or use `steadfast certs HOST`";
const CA_AS_LEAF: &str = "it is a CA's certificate (CA:TRUE), as `openssl req -x509` makes by default, which cannot also be a \
                          node's; add `-addext basicConstraints=CA:FALSE`, or use `steadfast certs HOST`";

const UNUSABLE_KEY: &str = "its key is of a type that TLS here cannot use, or is damaged; the types are RSA of 2048 to 4096 bits, \
                            ECDSA on P-256 or P-384, and Ed25519; have the certificate issued for such a key";

pub(super) const DAY_S: u64 = 24 * 60 * 60;

/// The contents of all TLS files, to detect changes.
#[derive(PartialEq, Eq)]
pub(super) struct TlsFileContents {
    certificate: Vec<u8>,
    key: Vec<u8>,
    ca: Vec<u8>,
}

#[derive(Debug)]
pub(super) struct TlsConfigs {
    /// For clients that connect.
    pub(super) clients: Arc<ServerConfig>,
    /// For nodes that connect.
    pub(super) peers: Arc<ServerConfig>,
    /// For nodes that this node connects to.
    pub(super) outbound: Arc<ClientConfig>,
    /// When this node's certificate, or one that it depends on, expires, in Unix seconds.
    pub(super) expires_s: u64,
}

impl fmt::Debug for TlsFileContents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Files(secret)")
    }
}

impl TlsFileContents {
    pub(super) fn read(settings: &TlsSettings) -> Result<Self, ConfigError> {
        let read = |key, path: &Path| {
            let text =
                std::fs::read(path).map_err(|why| tls_file_error(key, path, format!("it cannot be read: {why}")));
            text.map(|text| without_byte_order_marks(&text))
        };
        Ok(Self {
            certificate: read("tls_cert", &settings.cert)?,
            key: read("tls_key", &settings.key)?,
            ca: read("tls_ca", &settings.ca)?,
        })
    }

    pub(super) fn build_configs(&self, settings: &TlsSettings) -> Result<TlsConfigs, ConfigError> {
        let provider = provider();
        let (cert, key, ca) = (&settings.cert, &settings.key, &settings.ca);
        let mut chain = parse_certificates("tls_cert", cert, &self.certificate)?;
        let secret = PrivateKeyDer::from_pem_slice(&self.key)
            .map_err(|_no_key| tls_file_error("tls_key", key, why_no_key(&self.key)))?;
        if provider.key_provider.load_private_key(secret.clone_key()).is_err() {
            return Err(tls_file_error("tls_key", key, UNUSABLE_KEY));
        }
        put_own_certificate_first(&mut chain, &secret, &provider);
        let mut roots = RootCertStore::empty();
        for root in parse_certificates("tls_ca", ca, &self.ca)? {
            let why = "it holds a certificate that is not valid as a CA";
            roots.add(root).map_err(|error| tls_file_error("tls_ca", ca, format!("{why}: {error}")))?;
        }
        let roots = Arc::new(roots);
        let expires_s = chain_expiry_s(&chain, &parse_certificates("tls_ca", ca, &self.ca)?)
            .ok_or_else(|| tls_file_error("tls_cert", cert, "its first certificate is malformed"))?;
        verify_own_certificate(&chain, &roots, &provider, settings, expires_s)?;
        if !has_host_names(&chain[0]) {
            tracing::warn!(certificate = %cert.display(), "the certificate has no subjectAltName, so clients will refuse it: they ignore its CN");
        }
        let own = CertifiedKey::from_der(chain, secret, &provider).map_err(|error| {
            let why = if matches!(error, Error::InconsistentKeys(_)) {
                format!("it does not match the certificate in {}", cert.display())
            } else {
                format!("it cannot be used: {error}")
            };
            tls_file_error("tls_key", key, why)
        })?;
        let own = Arc::new(SingleCertAndKey::from(own));
        let failed = |error: Error| tls_file_error("tls_cert", cert, format!("it cannot be used: {error}"));
        let verifier = if settings.requires_client_certs {
            let roots = Arc::clone(&roots);
            let made = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&provider));
            made.build().map_err(|error| tls_file_error("tls_ca", ca, error.to_string()))?
        } else {
            Arc::new(NoClientAuth)
        };
        let members = Arc::new(PeerCertVerifier::new(roots, &provider));
        let clients = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(failed)?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::<SingleCertAndKey>::clone(&own));
        let peers = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])
            .map_err(failed)?
            .with_client_cert_verifier(Arc::<PeerCertVerifier>::clone(&members))
            .with_cert_resolver(Arc::<SingleCertAndKey>::clone(&own));
        let dialled = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(failed)?
            .dangerous()
            .with_custom_certificate_verifier(members)
            .with_client_cert_resolver(own);
        Ok(TlsConfigs { clients: Arc::new(clients), peers: Arc::new(peers), outbound: Arc::new(dialled), expires_s })
    }
}

pub(super) fn warn_if_key_readable(settings: &TlsSettings) {
    let key = settings.key.display();
    // Its group is often that of the service.
    if std::fs::metadata(&settings.key).is_ok_and(|metadata| metadata.mode() & 0o007 != 0) {
        tracing::warn!(%key, "other users of this machine can read the key; run `chmod o= {key}`");
    }
}

/// Returns the time in Unix seconds.
pub(super) fn now_s() -> u64 {
    SystemClock.wall_ms() / 1_000
}

/// Checks this node's own certificate as its peers will.
#[expect(clippy::wildcard_enum_match_arm, reason = "what may be wrong with a certificate has no end")]
fn verify_own_certificate(
    chain: &[CertificateDer<'_>],
    roots: &RootCertStore,
    provider: &CryptoProvider,
    settings: &TlsSettings,
    expires_s: u64,
) -> Result<(), ConfigError> {
    let now_s = now_s();
    let algorithms = provider.signature_verification_algorithms.all;
    let now = UnixTime::since_unix_epoch(Duration::from_secs(now_s));
    let checked = ParsedCertificate::try_from(&chain[0])
        .and_then(|own| verify_server_cert_signed_by_trust_anchor(&own, roots, &chain[1..], now, algorithms));
    let Err(error) = checked else { return Ok(()) };
    let why = match error {
        _ if is_version_1(&chain[0]) => VERSION_1.to_owned(),
        _ if is_ca(&chain[0]) => CA_AS_LEAF.to_owned(),
        _ if expires_s < now_s => {
            let days = (now_s - expires_s) / DAY_S;
            format!("it expired {days} days ago, or a certificate that signed it did; replace it")
        }
        Error::InvalidCertificate(CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. }) => {
            "it is not valid yet; is this machine's clock right?".to_owned()
        }
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => format!(
            "it is not signed by any CA in {}; append any intermediate certificates to its file",
            settings.ca.display()
        ),
        Error::InvalidCertificate(
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. },
        ) => "it is a client certificate: a node needs a server one (extended key usage serverAuth)".to_owned(),
        Error::InvalidCertificate(
            CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
        ) => "it is signed with a hash or a type of key that TLS here cannot use, such as SHA-1 or ECDSA on P-521; use a \
              CA with a key of RSA, P-256, P-384 or Ed25519"
            .to_owned(),
        error => format!("other nodes will not trust it: {error}"),
    };
    Err(tls_file_error("tls_cert", &settings.cert, why))
}

fn why_no_key(text: &[u8]) -> &'static str {
    if String::from_utf8_lossy(text).contains("ENCRYPTED") {
        "it is encrypted with a passphrase; decrypt it with `openssl pkey -in FILE -out NEW`, and keep that private"
    } else {
        "it holds no PEM private key (BEGIN PRIVATE KEY)"
    }
}

/// Reads all certificates of a file, one at least.
fn parse_certificates(
    key: &'static str,
    path: &Path,
    text: &[u8],
) -> Result<Vec<CertificateDer<'static>>, ConfigError> {
    let read = CertificateDer::pem_slice_iter(text).collect::<Result<Vec<_>, _>>();
    let read = read.map_err(|error| tls_file_error(key, path, format!("it is not valid PEM: {error}")))?;
    if read.is_empty() {
        return Err(tls_file_error(key, path, "it holds no PEM certificate (BEGIN CERTIFICATE)"));
    }
    Ok(read)
}

fn tls_file_error(key: &'static str, path: &Path, why: impl Into<String>) -> ConfigError {
    ConfigError::InvalidValue { key, value: path.display().to_string(), allowed: why.into() }
}
