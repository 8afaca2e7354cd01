//! Client TLS for `https://`: trusted CAs and the client certificate.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::WantsClientCert;
use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ConfigBuilder, RootCertStore};

use super::curl::quoted;

/// The environment variable that names the CAs.
pub const CA_ENV: &str = "STEADFAST_CA";
/// The environment variable that names the client's certificate.
pub const CERT_ENV: &str = "STEADFAST_CERT";

/// A client's TLS settings.
#[derive(Clone, Debug)]
pub struct Tls {
    pub(super) config: ClientConfig,
    roots: Arc<RootCertStore>,
    /// The equivalent curl options.
    pub(super) curl_options: String,
}

/// Why the TLS settings cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read.
    #[error("{} cannot be read: {why}", path.display())]
    Unreadable {
        /// Which file.
        path: PathBuf,
        /// The OS error.
        why: std::io::Error,
    },
    /// A file does not hold what it should.
    #[error("{} cannot be used: {why}", path.display())]
    Malformed {
        /// Which file.
        path: PathBuf,
        /// What is wrong with the file.
        why: String,
    },
}

impl Tls {
    /// Reads PEM files. `ca` holds the CAs that sign the nodes' certificates, by default the
    /// system's. `cert` holds this client's certificate and private key, for nodes that require
    /// one.
    pub fn read(ca: Option<&Path>, cert: Option<&Path>) -> Result<Self, TlsError> {
        let mut roots = RootCertStore::empty();
        if let Some(path) = ca {
            for certificate in parse_certificates(path, &read_pem_file(path)?)? {
                roots.add(certificate).map_err(|error| malformed_file_error(path, &error))?;
            }
        } else {
            // System trust stores often contain invalid certificates.
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
        let roots = Arc::new(roots);
        let config = config_with_roots(Arc::clone(&roots));
        let option = |name: &str, path: Option<&Path>| {
            path.map(|path| format!(" {name} {}", quoted(&path.display().to_string())))
        };
        let curl_options = [option("--cacert", ca), option("--cert", cert)];
        let curl_options = curl_options.into_iter().flatten().collect();
        let Some(path) = cert else {
            return Ok(Self { config: config.with_no_client_auth(), roots, curl_options });
        };
        let text = read_pem_file(path)?;
        let key = PrivateKeyDer::from_pem_slice(&text).map_err(|_no_key| {
            malformed_file_error(path, &"it holds no private key; put the certificate and its key in one file")
        })?;
        let shown = config.with_client_auth_cert(parse_certificates(path, &text)?, key);
        shown.map(|config| Self { config, roots, curl_options }).map_err(|error| malformed_file_error(path, &error))
    }

    /// Returns the TLS settings, for connections that another client makes.
    pub fn into_config(self) -> ClientConfig {
        self.config
    }

    /// Returns the trusted CAs.
    #[doc(hidden)]
    pub fn roots(&self) -> Arc<RootCertStore> {
        Arc::clone(&self.roots)
    }

    /// Returns settings that trust no CA, which is enough for `http://`.
    pub(super) fn without_roots() -> Self {
        let roots = Arc::new(RootCertStore::empty());
        let config = config_with_roots(Arc::clone(&roots)).with_no_client_auth();
        Self { config, roots, curl_options: String::new() }
    }
}

/// Returns the ciphers of clients and nodes.
#[expect(deprecated, reason = "one that resists quantum computers takes cmake, and minutes to build")]
pub fn provider() -> Arc<CryptoProvider> {
    // By default P-384 comes first, with which each handshake costs milliseconds.
    let kx_groups = vec![X25519, SECP256R1, SECP384R1];
    Arc::new(CryptoProvider { kx_groups, ..ring::default_provider() })
}

fn config_with_roots(roots: Arc<RootCertStore>) -> ConfigBuilder<ClientConfig, WantsClientCert> {
    ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("the provider has ciphers for all versions")
        .with_root_certificates(roots)
}

fn read_pem_file(path: &Path) -> Result<Vec<u8>, TlsError> {
    let text = std::fs::read(path).map_err(|why| TlsError::Unreadable { path: path.to_owned(), why })?;
    Ok(without_byte_order_marks(&text))
}

/// Returns PEM without byte order marks. Editors on Windows put one first, and joining files moves it further in.
#[doc(hidden)]
pub fn without_byte_order_marks(pem: &[u8]) -> Vec<u8> {
    String::from_utf8_lossy(pem).replace('\u{feff}', "").into_bytes()
}

fn malformed_file_error(path: &Path, why: &impl ToString) -> TlsError {
    TlsError::Malformed { path: path.to_owned(), why: why.to_string() }
}

fn parse_certificates(path: &Path, text: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let read = CertificateDer::pem_slice_iter(text).collect::<Result<Vec<_>, _>>();
    let read = read.map_err(|error| malformed_file_error(path, &error))?;
    if read.is_empty() {
        return Err(malformed_file_error(path, &"it holds no PEM certificate (BEGIN CERTIFICATE)"));
    }
    Ok(read)
}
