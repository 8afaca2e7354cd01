//! Checks the certificate of a Redis. Sentinels and clusters name their servers by address, which certificates seldom do.

use std::io;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use steadfast_client::tls::{Tls, provider};

#[derive(Debug)]
struct RedisVerifier {
    strict: Arc<WebPkiServerVerifier>,
    /// The name that a certificate may have in place of the server's. `None`: it needs no name.
    other_name: Option<ServerName<'static>>,
}

pub(super) fn config_for(tls: Tls, other_name: Option<&str>) -> io::Result<ClientConfig> {
    let strict = WebPkiServerVerifier::builder_with_provider(tls.roots(), provider()).build();
    let strict = strict.map_err(|error| io::Error::other(format!("no certificate is trusted: {error}")))?;
    let other_name =
        other_name.map(|name| ServerName::try_from(name.to_owned())).transpose().map_err(io::Error::other)?;
    let mut config = tls.into_config();
    config.dangerous().set_certificate_verifier(Arc::new(RedisVerifier { strict, other_name }));
    Ok(config)
}

impl ServerCertVerifier for RedisVerifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verify = |name| self.strict.verify_server_cert(own, intermediates, name, ocsp, now);
        match verify(name) {
            // The name is checked last, so the chain is valid.
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => self.other_name.as_ref().map_or(Ok(ServerCertVerified::assertion()), verify),
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.strict.verify_tls12_signature(message, own, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.strict.verify_tls13_signature(message, own, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.strict.supported_verify_schemes()
    }
}
