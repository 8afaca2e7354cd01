//! How a node passes the console's requests on to dev: lines of JSON on a socket pair, its standard input.
//!
//! ```text
//!   node                 dev
//!   List or Act  ---->   acts
//!                <----   Nodes or a refusal
//!
//!   Act          ---->   would kill or pause the sender
//!                <----   Promised
//!   Delivered    ---->   acts, now that the client has its response
//! ```

use std::io;
use std::os::fd::AsFd;
use std::os::unix::net;
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use steadfast_client::api::dev::DevNodesView;
use steadfast_sys::runtime::spawn;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::sync::{Mutex, oneshot};
use tokio::time::timeout;

/// How long a client may take to receive the last response of a node.
pub const DELIVERY_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DevNodeAction {
    Kill,
    Pause,
    Resume,
    Restart,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DevRequest {
    List,
    Act {
        node: u32,
        action: DevNodeAction,
    },
    /// Follows [`DevReply::Promised`], and has no reply.
    Delivered,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum DevReply {
    Nodes(DevNodesView),
    /// The nodes as they will be after [`DevRequest::Delivered`].
    Promised(DevNodesView),
    NoSuchNode {
        why: String,
    },
    Refused {
        why: String,
        hint: String,
    },
}

/// Either end of the socket pair between `steadfast dev` and one of its nodes.
#[derive(Debug)]
pub struct DevSocket(Lines<BufReader<UnixStream>>);

/// A node's end of its socket pair to `steadfast dev`. Clones share it, one request at a time.
#[derive(Clone, Debug)]
pub(crate) struct DevLink(Arc<Mutex<DevSocket>>);

impl DevSocket {
    pub fn new(socket: net::UnixStream) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        Ok(Self(BufReader::new(UnixStream::from_std(socket)?).lines()))
    }

    pub async fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        let line = serde_json::to_string(message)? + "\n";
        self.0.get_mut().write_all(line.as_bytes()).await
    }

    /// Cancelling the call loses nothing.
    pub async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let line = self.0.next_line().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok(serde_json::from_str(&line)?)
    }
}

impl DevLink {
    pub(crate) fn from_stdin() -> io::Result<Self> {
        let socket = DevSocket::new(io::stdin().as_fd().try_clone_to_owned()?.into())?;
        Ok(Self(Arc::new(Mutex::new(socket))))
    }

    /// `delivered` completes once the client has the response to this request.
    pub(crate) async fn ask(
        &self,
        request: DevRequest,
        delivered: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<DevReply> {
        let mut socket = Arc::clone(&self.0).lock_owned().await;
        let (sender, reply) = oneshot::channel();
        // A task, so that the next request never reads the reply to one whose client has gone.
        drop(spawn(async move {
            let reply = match socket.send(&request).await {
                Ok(()) => socket.receive().await,
                Err(error) => Err(error),
            };
            let is_promise = matches!(reply, Ok(DevReply::Promised(_)));
            let has_client = sender.send(reply).is_ok();
            if is_promise {
                if has_client && timeout(DELIVERY_TIMEOUT, delivered).await.is_err() {
                    tracing::debug!("a client of the console keeps its connection open");
                }
                if let Err(error) = socket.send(&DevRequest::Delivered).await {
                    tracing::debug!(%error, "dev has exited");
                }
            }
        }));
        reply.await.map_err(io::Error::other)?
    }
}
