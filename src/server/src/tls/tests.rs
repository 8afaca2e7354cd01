//! Handshakes over real connections, with certificates from `steadfast certs`.

use std::fs;
use std::path::Path;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use steadfast_dev::certs;
use steadfast_sys::net::{PeerAddress, PeerNetwork};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::peers::TlsNet;
use super::*;

/// Makes a CA in a new folder, with a node `a`, and a client `app`.
fn create_test_ca() -> tempfile::TempDir {
    let root = tempfile::tempdir().expect("a directory");
    run_certs(root.path(), &["a", "--client", "app"]);
    root
}

fn run_certs(dir: &Path, words: &[&str]) {
    certs::create_certificates_from_args(dir, words).expect("certificates");
}

fn tls_settings(cert: &Path, ca: &Path) -> TlsSettings {
    let (cert, ca) = (cert.to_owned(), ca.to_owned());
    TlsSettings { key: cert.clone(), cert, ca, requires_client_certs: false, optional: false }
}

fn node_tls_settings(dir: &Path) -> TlsSettings {
    tls_settings(&dir.join("a.pem"), &dir.join("ca.pem"))
}

fn load_error(settings: TlsSettings) -> String {
    TlsContext::load(settings).expect_err("it cannot be used").to_string()
}

/// Sends a greeting between peers and returns what arrived.
async fn exchange_greeting(from: &dyn PeerNetwork, to: &dyn PeerNetwork) -> io::Result<[u8; 5]> {
    let mut listener = to.listen(&PeerAddress("127.0.0.1:0".to_owned())).await?;
    let address = listener.address();
    let dial = async {
        let mut stream = from.connect(&address).await?;
        stream.writer.write_all(b"hello").await?;
        stream.writer.flush().await?;
        // A rejection arrives after the handshake.
        stream.reader.read_u8().await
    };
    let hear = async {
        loop {
            let (mut stream, _) = listener.accept().await?;
            let mut heard = [0; 5];
            if stream.reader.read_exact(&mut heard).await.is_ok() && heard == *b"hello" {
                stream.writer.write_all(b"!").await?;
                stream.writer.flush().await?;
                return io::Result::Ok(heard);
            }
        }
    };
    tokio::pin!(hear);
    tokio::select! {
        heard = &mut hear => heard,
        dialled = dial => { dialled?; hear.await }
    }
}

#[tokio::test]
async fn nodes_trust_only_nodes_of_their_ca() {
    let (own, other) = (create_test_ca(), create_test_ca());
    let net = |settings| TlsNet(TlsContext::load(settings).expect("good files"));
    let node = net(node_tls_settings(own.path()));
    assert_eq!(exchange_greeting(&node, &node).await.expect("two nodes"), *b"hello");
    let foreign = net(node_tls_settings(other.path()));
    exchange_greeting(&foreign, &node).await.expect_err("a node of another CA");
    exchange_greeting(&steadfast_sys::net::TcpNetwork, &node).await.expect_err("a node without TLS");
    // A client's certificate does for clients alone.
    let (client, ca) = (own.path().join("client-app.pem"), own.path().join("ca.pem"));
    let why = load_error(tls_settings(&client, &ca));
    assert!(why.contains("it is a client certificate"), "{why}");
}

#[tokio::test]
async fn tls_and_plaintext_nodes_connect_while_tls_is_optional() {
    let own = create_test_ca();
    let both = TlsSettings { optional: true, ..node_tls_settings(own.path()) };
    let both = TlsNet(TlsContext::load(both).expect("good files"));
    let plain = steadfast_sys::net::TcpNetwork;
    let strict = TlsNet(TlsContext::load(node_tls_settings(own.path())).expect("good files"));
    let nets: [&dyn PeerNetwork; 3] = [&plain, &both, &strict];
    for (from, to) in [(0, 1), (1, 0), (1, 1), (1, 2), (2, 1)] {
        let heard = exchange_greeting(nets[from], nets[to]).await;
        assert_eq!(heard.expect("they understand each other"), *b"hello", "{from} {to}");
    }
}

#[tokio::test]
async fn client_certificates_are_enforced_when_required() {
    let own = create_test_ca();
    let tls = TlsSettings { requires_client_certs: true, ..node_tls_settings(own.path()) };
    let tls = TlsContext::load(tls).expect("good files");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let endpoint = format!("https://{}", listener.local_addr().expect("it listens"));
    let ca = own.path().join("ca.pem");
    let cert = own.path().join("client-app.pem");
    for (cert, is_served) in [(Some(cert.as_path()), true), (None, false)] {
        let files = steadfast_client::tls::Tls::read(Some(&ca), cert).expect("good files");
        let client = steadfast_client::Client::encrypted(std::slice::from_ref(&endpoint), None, files);
        let client = client.expect("an endpoint");
        let accept = async {
            let (stream, _) = listener.accept().await.expect("a client");
            tls.accept_tls_or_plaintext(stream.into(), TlsPortKind::Clients)
                .await
                .is_ok_and(|stream| !stream.is_plaintext())
        };
        let (accepted, answered) = tokio::join!(accept, client.version());
        assert_eq!(accepted, is_served);
        answered.expect_err("nobody answers");
    }
}

#[test]
fn mismatched_tls_files_are_refused_by_name() {
    let (own, other) = (create_test_ca(), create_test_ca());
    let good = node_tls_settings(own.path());
    let says = |settings: TlsSettings, words: &[&str]| {
        let why = load_error(settings);
        words.iter().for_each(|word| assert!(why.contains(word), "{word:?} is missing in: {why}"));
    };
    let foreign = node_tls_settings(other.path());
    says(TlsSettings { key: foreign.cert.clone(), ..good.clone() }, &["tls_key", "does not match"]);
    says(TlsSettings { ca: foreign.ca, ..good.clone() }, &["tls_cert", "not signed by any CA"]);
    says(TlsSettings { cert: own.path().join("none"), ..good.clone() }, &["tls_cert", "none", "read"]);
    says(TlsSettings { cert: own.path().join("ca.key"), ..good.clone() }, &["no PEM certificate"]);
    says(TlsSettings { key: good.ca.clone(), ..good }, &["tls_key", "no PEM private key"]);
}

#[test]
fn tls_reload_takes_valid_files_and_ignores_broken_ones() {
    let own = create_test_ca();
    let tls = TlsContext::load(node_tls_settings(own.path())).expect("good files");
    assert!(tls.reload_if_files_changed().is_none(), "nothing has changed");
    let before = tls.current();
    fs::write(own.path().join("a.pem"), "half").expect("there is room");
    assert!(matches!(tls.reload_if_files_changed(), Some(Err(_))), "it is said");
    assert!(tls.reload_if_files_changed().is_none(), "once");
    assert!(tls.has_refused_files());
    assert!(Arc::ptr_eq(&before, &tls.current()), "what is broken is not taken");
    // CA rotation: both are trusted in the meantime.
    run_certs(own.path(), &["a", "--new-ca"]);
    assert!(matches!(tls.reload_if_files_changed(), Some(Ok(()))));
    assert!(!tls.has_refused_files());
    assert!(!Arc::ptr_eq(&before, &tls.current()));
    let ca = fs::read_to_string(own.path().join("ca.pem")).expect("it is there");
    assert_eq!(ca.matches("BEGIN CERTIFICATE").count(), 2);
}

#[test]
fn an_expired_certificate_is_refused() {
    let own = create_test_ca();
    run_certs(own.path(), &["a", "--days", "1"]);
    let files = TlsFileContents::read(&node_tls_settings(own.path())).expect("files");
    let certificates = files.build_configs(&node_tls_settings(own.path())).expect("it is good for a day");
    let left = certificates.expires_s - files::now_s();
    assert!((DAY_S - 60..=DAY_S).contains(&left), "{left}");
    write_expired_certificate(own.path());
    let why = load_error(node_tls_settings(own.path()));
    assert!(why.contains("expired 2 days ago"), "{why}");
}

/// Replaces the CA by a new one, and the certificate of `a` by one that expired two days ago.
fn write_expired_certificate(dir: &Path) {
    let (ca_pem, ca) = issue("ca", 2100, true, None);
    let key = KeyPair::generate().expect("a key");
    let mut params = CertificateParams::new(["a".to_owned()]).expect("a name");
    let expired_s = files::now_s() - 2 * DAY_S - 3_600;
    params.not_after = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(expired_s);
    let pem = params.signed_by(&key, &ca).expect("it is valid").pem();
    fs::write(dir.join("ca.pem"), ca_pem).expect("there is room");
    fs::write(dir.join("a.pem"), pem + &key.serialize_pem()).expect("there is room");
}

/// Returns a certificate for `name` that expires in this year, and what signs with its key.
fn issue(name: &str, year: i32, is_ca: bool, by: Option<&Issuer<'_, KeyPair>>) -> (String, Issuer<'static, KeyPair>) {
    let (key, mut params) =
        (KeyPair::generate().expect("a key"), CertificateParams::new([name.to_owned()]).expect("a name"));
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_after = rcgen::date_time_ymd(year, 1, 1);
    params.is_ca = if is_ca { IsCa::Ca(BasicConstraints::Unconstrained) } else { IsCa::NoCa };
    let signed = by.map_or_else(|| params.self_signed(&key), |by| params.signed_by(&key, by));
    (signed.expect("it is valid").pem(), Issuer::new(params, key))
}

#[test]
fn common_mistakes_in_certificate_files_are_accepted_or_explained() {
    let directory = tempfile::tempdir().expect("a directory");
    let load = |parts: &[&str], ca: &str| {
        let settings = node_tls_settings(directory.path());
        fs::write(&settings.cert, parts.concat()).and_then(|()| fs::write(&settings.ca, ca)).expect("there is room");
        TlsContext::load(settings).map(|tls| tls.current().expires_s).map_err(|error| error.to_string())
    };
    let (root, by_root) = issue("root", 2200, true, None);
    let (middle, by_middle) = issue("middle", 2100, true, Some(&by_root));
    let (leaf, own) = issue("leaf", 2150, false, Some(&by_middle));
    let (key, year_2100_s) = (own.key().serialize_pem(), 4_102_444_800);
    assert_eq!(load(&[&leaf, &middle, &key], &root), Ok(year_2100_s));
    assert_eq!(
        load(&["\u{feff}", &root, &middle, "\u{feff}", &leaf, &key], &format!("\u{feff}{root}")),
        Ok(year_2100_s)
    );
    let is_explained = |result: Result<u64, String>, words| result.is_err_and(|why| why.contains(words));
    assert!(is_explained(load(&[&root, &by_root.key().serialize_pem()], &root), "CA:TRUE"));
    assert!(is_explained(load(&[&leaf, &key.replace("PRIVATE", "ENCRYPTED PRIVATE")], &root), "passphrase"));
    let ed448 = [&b"\x30\x47\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x71\x04\x3b\x04\x39"[..], &[7; 57]].concat();
    let ed448 = base64::Engine::encode(&base64::prelude::BASE64_STANDARD, ed448);
    let ed448 = key.lines().take(1).chain([&*ed448]).chain(key.lines().last()).collect::<Vec<_>>().join("\n");
    assert!(is_explained(load(&[&leaf, &middle, &ed448], &root), "of a type that TLS here cannot use"));
}
