//! Handshakes over real connections, with certificates from `steadfast certs`.

use std::fs;
use std::path::Path;

use steadfast_raft::sys::net::{Address, Net};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::peers::TlsNet;
use super::*;
use crate::certs;

/// Makes a CA in a new folder, with a node `a`, and a client `app`.
fn made() -> tempfile::TempDir {
    let root = tempfile::tempdir().expect("a directory");
    make(root.path(), &["a", "--client", "app"]);
    root
}

fn make(dir: &Path, words: &[&str]) {
    certs::for_test(dir, words).expect("certificates");
}

fn settings(cert: &Path, ca: &Path) -> TlsSettings {
    let (cert, ca) = (cert.to_owned(), ca.to_owned());
    TlsSettings { key: cert.clone(), cert, ca, client_certs: false, optional: false }
}

/// Returns the TLS settings of a node in this folder.
fn of(dir: &Path) -> TlsSettings {
    settings(&dir.join("a.pem"), &dir.join("ca.pem"))
}

fn refusal(settings: TlsSettings) -> String {
    Tls::load(settings).expect_err("it cannot be used").to_string()
}

/// Sends a greeting between peers and returns what arrived.
async fn greet(from: &dyn Net, to: &dyn Net) -> io::Result<[u8; 5]> {
    let mut listener = to.listen(&Address("127.0.0.1:0".to_owned())).await?;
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
    let (own, other) = (made(), made());
    let net = |settings| TlsNet(Tls::load(settings).expect("good files"));
    let node = net(of(own.path()));
    assert_eq!(greet(&node, &node).await.expect("two nodes"), *b"hello");
    let foreign = net(of(other.path()));
    greet(&foreign, &node).await.expect_err("a node of another CA");
    greet(&steadfast_raft::sys::net::TcpNet, &node).await.expect_err("a node without TLS");
    // A client's certificate does for clients alone.
    let (client, ca) = (own.path().join("client-app.pem"), own.path().join("ca.pem"));
    let why = refusal(settings(&client, &ca));
    assert!(why.contains("it is a client certificate"), "{why}");
}

#[tokio::test]
async fn nodes_with_and_without_tls_meet_while_it_is_optional() {
    let own = made();
    let both = TlsSettings { optional: true, ..of(own.path()) };
    let both = TlsNet(Tls::load(both).expect("good files"));
    let plain = steadfast_raft::sys::net::TcpNet;
    let strict = TlsNet(Tls::load(of(own.path())).expect("good files"));
    let nets: [&dyn Net; 3] = [&plain, &both, &strict];
    for (from, to) in [(0, 1), (1, 0), (1, 1), (1, 2), (2, 1)] {
        let heard = greet(nets[from], nets[to]).await;
        assert_eq!(heard.expect("they understand each other"), *b"hello", "{from} {to}");
    }
}

#[tokio::test]
async fn clients_show_a_certificate_where_they_must() {
    let own = made();
    let tls = TlsSettings { client_certs: true, ..of(own.path()) };
    let tls = Tls::load(tls).expect("good files");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let endpoint = format!("https://{}", listener.local_addr().expect("it listens"));
    let ca = own.path().join("ca.pem");
    let cert = own.path().join("client-app.pem");
    for (cert, is_served) in [(Some(cert.as_path()), true), (None, false)] {
        let files = steadfast_cli::client::tls::Tls::read(Some(&ca), cert).expect("good files");
        let client =
            steadfast_cli::client::Client::encrypted(std::slice::from_ref(&endpoint), None, files);
        let client = client.expect("an endpoint");
        let accept = async {
            let (stream, _) = listener.accept().await.expect("a client");
            tls.accept(stream, Port::Clients).await.is_ok_and(|stream| !stream.is_plain())
        };
        let (accepted, answered) = tokio::join!(accept, client.version());
        assert_eq!(accepted, is_served);
        answered.expect_err("nobody answers");
    }
}

#[test]
fn files_that_do_not_fit_are_refused_by_name() {
    let (own, other) = (made(), made());
    let good = of(own.path());
    let says = |settings: TlsSettings, words: &[&str]| {
        let why = refusal(settings);
        words.iter().for_each(|word| assert!(why.contains(word), "{word:?} is missing in: {why}"));
    };
    let foreign = of(other.path());
    says(TlsSettings { key: foreign.cert.clone(), ..good.clone() }, &["tls_key", "does not match"]);
    says(TlsSettings { ca: foreign.ca, ..good.clone() }, &["tls_cert", "not signed by any CA"]);
    says(
        TlsSettings { cert: own.path().join("none"), ..good.clone() },
        &["tls_cert", "none", "read"],
    );
    says(TlsSettings { cert: own.path().join("ca.key"), ..good.clone() }, &["no PEM certificate"]);
    says(TlsSettings { key: good.ca.clone(), ..good }, &["tls_key", "no PEM private key"]);
}

#[test]
fn new_files_are_taken_and_broken_ones_are_not() {
    let own = made();
    let tls = Tls::load(of(own.path())).expect("good files");
    assert!(tls.reload().is_none(), "nothing has changed");
    let before = tls.current();
    fs::write(own.path().join("a.pem"), "half").expect("there is room");
    assert!(matches!(tls.reload(), Some(Err(_))), "it is said");
    assert!(tls.reload().is_none(), "once");
    assert!(Arc::ptr_eq(&before, &tls.current()), "what is broken is not taken");
    // CA rotation: both are trusted in the meantime.
    make(own.path(), &["a", "--new-ca"]);
    assert!(matches!(tls.reload(), Some(Ok(()))));
    assert!(!Arc::ptr_eq(&before, &tls.current()));
    let ca = fs::read_to_string(own.path().join("ca.pem")).expect("it is there");
    assert_eq!(ca.matches("BEGIN CERTIFICATE").count(), 2);
}

#[test]
fn an_expired_certificate_is_refused() {
    let own = made();
    make(own.path(), &["a", "--days", "1"]);
    let files = Files::read(&of(own.path())).expect("files");
    let certificates = files.check(&of(own.path())).expect("it is good for a day");
    let left = certificates.expires_s - files::now_s();
    assert!((DAY_S - 60..=DAY_S).contains(&left), "{left}");
    certs::expired(own.path(), "a").expect("a certificate");
    let why = refusal(of(own.path()));
    assert!(why.contains("expired 2 days ago"), "{why}");
}
