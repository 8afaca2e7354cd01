//! The HTTP port of a node that has left its cluster, and waits to be stopped: alive, and nothing else.

use std::convert::Infallible;
use std::time::Duration;

use axum::response::{IntoResponse, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use steadfast_sys::runtime::spawn;
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

use super::problem::{ErrorCode, problem_response};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a connection could not be accepted, as for lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Answers one request on each connection, for ever. Probes never use TLS.
pub(crate) async fn answer_as_departed(socket: TcpListener) {
    loop {
        let Ok((stream, _)) = socket.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let serving =
            http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service_fn(answer));
        drop(spawn(timeout(REQUEST_TIMEOUT, serving)));
    }
}

async fn answer(request: hyper::Request<Incoming>) -> Result<Response, Infallible> {
    if request.uri().path() == "/livez" {
        return Ok("alive\n".into_response());
    }
    let detail = "this node has left the cluster";
    let hint = "stop this node, or restart it to have it join again";
    Ok(problem_response(&ErrorCode::NoCluster.with_title("The node is no longer in a cluster", detail, hint)))
}
