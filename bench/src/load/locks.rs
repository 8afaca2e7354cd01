//! A thread whose clients acquire and release locks, over HTTP or etcd's gRPC. One acquire and its release count as one
//! request. Each client has a session that outlasts the load, at the leader of the sessions.

use std::cell::Cell;
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use h2::client::SendRequest;
use steadfast_client::api::session::SessionView;
use steadfast_client::api::slot;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::grpc;
use super::pace::LoadPacingSchedule;
use super::worker::{LoadResponseTallier, LoadWorkerConfig};
use crate::clock::{self, Nanos};
use crate::target::ServerEndpoint;
use crate::wire::{
    ExpectedLoadResponseKind, LoadRequestFailure, LoadResponseVerdict, MalformedResponse, etcd_grpc, http,
};

const SESSION_TTL_S: u64 = 3_600;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LockContention {
    /// Each client has a lock of its own.
    None,
    /// All clients wait for the same lock.
    OneLock,
}

#[derive(Debug)]
pub(super) struct LockLoadWorker<'a> {
    pub(super) config: LoadWorkerConfig<'a>,
    pub(super) schedule: LoadPacingSchedule,
    pub(super) contention: LockContention,
    pub(super) clients: usize,
    pub(super) is_etcd: bool,
}

struct LockClient<'a> {
    endpoint: &'a ServerEndpoint,
    connection: LockConnection,
    session: u64,
    lock: String,
}

enum LockConnection {
    Http(TcpStream),
    /// A gRPC connection, which all clients share.
    Etcd(SendRequest<Bytes>),
}

impl LockLoadWorker<'_> {
    /// Runs the worker's load, and returns the processor time that it took.
    pub(super) fn run_and_return_cpu_time(self) -> io::Result<Nanos> {
        let leaders = self.config.target.leaders.as_ref();
        let endpoint =
            &self.config.target.endpoints[leaders.map_or(0, |it| it.leader_of_slot(slot::of(b"{steadfast}")))];
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let member = if self.is_etcd { Some(grpc::connect(endpoint).await?) } else { None };
            let (member, has_failed) = (&member, &Cell::new(false));
            let clients = (0..self.clients).map(async |number| {
                let connection = match member {
                    Some(member) => LockConnection::Etcd(member.clone()),
                    None => LockConnection::Http(TcpStream::connect(endpoint.address).await?),
                };
                let lock = format!("bench/{}", if self.contention == LockContention::None { number } else { 0 });
                if let Err(failure) =
                    self.run_client(LockClient { endpoint, connection, session: 0, lock }, has_failed).await
                {
                    // It may hold the lock that the others wait for.
                    has_failed.set(true);
                    self.record(clock::now().max(self.schedule.measure_from), LoadResponseVerdict::Failed(failure));
                }
                Ok::<_, io::Error>(())
            });
            try_join_all(clients).await
        })?;
        Ok(clock::thread_cpu_time())
    }

    async fn run_client(&self, mut client: LockClient<'_>, has_failed: &Cell<bool>) -> Result<(), LoadRequestFailure> {
        client.open_session().await?;
        while !self.schedule.is_finished(clock::now()) && !self.config.stop.load(Ordering::Relaxed) && !has_failed.get()
        {
            let (began, turn) = (clock::now(), client.acquire_and_release());
            timeout(Duration::from_nanos(self.config.timeout), turn)
                .await
                .map_err(|_elapsed| self.config.timeout_failure())??;
            self.record(began, LoadResponseVerdict::Correct);
        }
        client.close_session().await
    }

    fn record(&self, began: Nanos, verdict: LoadResponseVerdict) {
        let tallier =
            LoadResponseTallier { measure_from: self.schedule.measure_from, allow_misses: false, now: clock::now() };
        let mut tally = self.config.shared_tally.lock();
        tallier.record(&mut tally, (ExpectedLoadResponseKind::Write, began), verdict, None);
    }
}

impl LockClient<'_> {
    async fn open_session(&mut self) -> Result<(), LoadRequestFailure> {
        self.session = match &mut self.connection {
            LockConnection::Etcd(member) => {
                let id = rand::random::<u64>() >> 1;
                let request = etcd_grpc::lease_grant_request(id, SESSION_TTL_S);
                grpc::call((member, self.endpoint), etcd_grpc::LEASE_GRANT_PATH, request).await.map(|_| id)?
            }
            LockConnection::Http(stream) => {
                let body = send(stream, "POST", &format!("/v1/sessions?ttl={SESSION_TTL_S}s"), 201).await?;
                let session = serde_json::from_slice::<SessionView>(&body);
                session.map_err(|error| LoadRequestFailure::new("not a session", error.to_string()))?.id
            }
        };
        Ok(())
    }

    async fn acquire_and_release(&mut self) -> Result<(), LoadRequestFailure> {
        let Self { endpoint, connection, session, lock } = self;
        match connection {
            LockConnection::Etcd(member) => {
                let granted =
                    grpc::call((member, endpoint), etcd_grpc::LOCK_PATH, etcd_grpc::lock_request(lock, *session));
                let unlock = etcd_grpc::unlock_request(&granted.await?);
                let unlock = unlock.ok_or_else(|| LoadRequestFailure::new("not an etcd response", ""))?;
                grpc::call((member, endpoint), etcd_grpc::UNLOCK_PATH, unlock).await.map(drop)
            }
            LockConnection::Http(stream) => {
                send(stream, "POST", &format!("/v1/locks/{lock}?session={session}&wait=30s"), 200).await?;
                send(stream, "DELETE", &format!("/v1/locks/{lock}?session={session}"), 204).await.map(drop)
            }
        }
    }

    async fn close_session(mut self) -> Result<(), LoadRequestFailure> {
        match &mut self.connection {
            LockConnection::Etcd(member) => {
                let request = etcd_grpc::lease_revoke_request(self.session);
                grpc::call((member, self.endpoint), etcd_grpc::LEASE_REVOKE_PATH, request).await.map(drop)
            }
            LockConnection::Http(stream) => {
                send(stream, "DELETE", &format!("/v1/sessions/{}", self.session), 204).await.map(drop)
            }
        }
    }
}

/// Sends a request, and returns the body of the response, which must have `status`.
async fn send(stream: &mut TcpStream, method: &str, target: &str, status: u16) -> Result<Vec<u8>, LoadRequestFailure> {
    let broke = |error: io::Error| LoadRequestFailure::new("the connection broke", error.to_string());
    stream.write_all(http::format_request_head(method, target, "bench", None, 0).as_bytes()).await.map_err(broke)?;
    let mut received = Vec::with_capacity(1_024);
    while 0 < stream.read_buf(&mut received).await.map_err(broke)? {
        match http::parse_response(&received) {
            Ok(None) => {}
            Ok(Some(response)) if response.status == status => return Ok(response.body.into_owned()),
            Ok(Some(response)) => return Err(http::failure_from_status(&response)),
            Err(MalformedResponse(what)) => return Err(LoadRequestFailure::new("a malformed response", what)),
        }
    }
    Err(broke(io::ErrorKind::UnexpectedEof.into()))
}
