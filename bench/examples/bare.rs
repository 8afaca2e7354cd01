//! A bare HTTP server over a map: the baseline for `steadfast bench compare --with bare`.
//!
//! `bare 127.0.0.1:8080` takes `PUT` and `GET /v1/kv/{key}`. Nothing is kept, replicated or checked. It serves on
//! one thread, with the libraries that the product serves with.

use std::collections::HashMap;
use std::future::{Ready, ready};
use std::sync::Arc;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::get;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tower_service::Service;

type BareServerKeyMap = Arc<Mutex<HashMap<String, Bytes>>>;

fn get_key(State(store): State<BareServerKeyMap>, Path(key): Path<String>) -> Ready<Result<Bytes, StatusCode>> {
    let store = store.lock();
    ready(store.get(&key).cloned().ok_or(StatusCode::NOT_FOUND))
}

fn put_key(State(store): State<BareServerKeyMap>, Path(key): Path<String>, value: Bytes) -> Ready<StatusCode> {
    store.lock().insert(key, value);
    ready(StatusCode::CREATED)
}

async fn serve(address: String) -> std::io::Result<()> {
    let listener = TcpListener::bind(address).await?;
    let router = Router::new()
        .route("/v1/kv/{key}", get(get_key).put(put_key))
        .route("/livez", get(|| ready("ok")))
        .with_state(BareServerKeyMap::default());
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let router = router.clone();
        let service = service_fn(move |request: hyper::Request<hyper::body::Incoming>| {
            router.clone().call(request.map(Body::new))
        });
        // A client that hangs up ends its own connection alone.
        let connection = http1::Builder::new().serve_connection(TokioIo::new(stream), service);
        drop(tokio::task::spawn_local(connection));
    }
}

fn main() -> std::io::Result<()> {
    let address = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:8080".to_owned());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    tokio::task::LocalSet::new().block_on(&runtime, serve(address))
}
