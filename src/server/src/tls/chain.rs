//! What a node's chain of certificates says, apart from whether it is trusted.

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_cert::der::Decode;
use x509_cert::ext::pkix::{BasicConstraints, SubjectAltName};
use x509_cert::{Certificate, Version};

/// Files often have the chain in reverse. Only the node's own certificate must be in its place, the first.
pub(super) fn put_own_certificate_first(
    chain: &mut [CertificateDer<'static>],
    key: &PrivateKeyDer<'_>,
    provider: &CryptoProvider,
) {
    let is_own =
        |it: &CertificateDer<'static>| CertifiedKey::from_der(vec![it.clone()], key.clone_key(), provider).is_ok();
    if let Some(own) = chain.iter().position(is_own) {
        chain[..=own].reverse();
    }
}

/// Returns when the first certificate expires, or one on its way to a root. Of several issuers of one name, as while a
/// CA is renewed, the one that lasts longest counts.
pub(super) fn chain_expiry_s(chain: &[CertificateDer<'_>], roots: &[CertificateDer<'_>]) -> Option<u64> {
    let expiry_s = |it: &Certificate| it.tbs_certificate().validity().not_after.to_unix_duration().as_secs();
    let mut issuers: Vec<_> = chain.iter().skip(1).chain(roots).filter_map(parse).collect();
    let mut current = parse(chain.first()?)?;
    let mut earliest_s = expiry_s(&current);
    loop {
        let name = current.tbs_certificate().issuer().clone();
        let named = issuers.extract_if(.., |it| *it.tbs_certificate().subject() == name);
        let Some(issuer) = named.max_by_key(expiry_s) else { return Some(earliest_s) };
        earliest_s = earliest_s.min(expiry_s(&issuer));
        current = issuer;
    }
}

pub(super) fn is_version_1(certificate: &CertificateDer<'_>) -> bool {
    parse(certificate).is_some_and(|it| it.tbs_certificate().version() == Version::V1)
}

pub(super) fn is_ca(certificate: &CertificateDer<'_>) -> bool {
    let constraints =
        parse(certificate).and_then(|it| it.tbs_certificate().get_extension::<BasicConstraints>().ok()?);
    constraints.is_some_and(|(_is_critical, constraints)| constraints.ca)
}

pub(super) fn has_host_names(certificate: &CertificateDer<'_>) -> bool {
    parse(certificate).is_some_and(|it| matches!(it.tbs_certificate().get_extension::<SubjectAltName>(), Ok(Some(_))))
}

fn parse(certificate: &CertificateDer<'_>) -> Option<Certificate> {
    Certificate::from_der(certificate).ok()
}
