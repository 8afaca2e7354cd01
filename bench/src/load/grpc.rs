//! A thread that drives many clients of etcd over gRPC.
//!
//! They share one connection to each member, with a stream for each request, as etcd's own client does. That is faster
//! than a connection for each client, because the member then reads and writes many requests at once.

use std::cell::RefCell;
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use h2::client::SendRequest;
use http::{HeaderMap, Request};
use rand::RngExt;
use rand::rngs::SmallRng;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::pace::LoadPacingSchedule;
use super::worker::{LoadResponseTallier, LoadWorkerConfig, RECONNECT_BACKOFF};
use crate::clock::{self, Nanos};
use crate::keys::{KeyDigits, KeyGenerator};
use crate::tally::LoadTally;
use crate::target::ServerEndpoint;
use crate::wire::etcd_grpc::{EtcdGrpcCodec, PUT_PATH, RANGE_PATH};
use crate::wire::{ExpectedLoadResponseKind, LoadRequestFailure, LoadResponseVerdict};

/// The HTTP/2 window: large enough that flow control never holds a response back.
const WINDOW_BYTES: u32 = 1 << 30;

#[derive(Debug)]
pub(super) struct GrpcLoadWorker<'a> {
    pub(super) config: LoadWorkerConfig<'a>,
    pub(super) codec: EtcdGrpcCodec,
    pub(super) schedule: RefCell<LoadPacingSchedule>,
    pub(super) keys: RefCell<(KeyGenerator, SmallRng)>,
    /// For each client, the member that it asks unless requests are routed to the leader.
    pub(super) home_servers: Vec<usize>,
}

impl GrpcLoadWorker<'_> {
    /// Runs the worker's load, and returns the processor time that it took.
    pub(super) fn run_and_return_cpu_time(self) -> io::Result<Nanos> {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let members = join_all(self.config.target.endpoints.iter().map(connect)).await;
            let members = members.into_iter().collect::<io::Result<Vec<_>>>()?;
            join_all(self.home_servers.iter().map(|home| self.run_client(&members, *home))).await;
            Ok::<_, io::Error>(())
        })?;
        let late = LoadRequestFailure::new("never sent", "the servers did not keep up with --rate");
        if !self.config.stop.load(Ordering::Relaxed) {
            self.tally(|tally| tally.record_failures(&late, self.schedule.borrow().overdue_count(clock::now())));
        }
        Ok(clock::thread_cpu_time())
    }

    async fn run_client(&self, members: &[SendRequest<Bytes>], home: usize) {
        let (config, measure_from) = (&self.config, self.schedule.borrow().measure_from);
        while let Some(due) = self.wait_until_due().await
            && let Some((key, server, writes)) = self.draw_request(home)
        {
            let (path, body) = (if writes { PUT_PATH } else { RANGE_PATH }, self.codec.encode_request(&key, writes));
            let call = call((&members[server], &config.target.endpoints[server]), path, body);
            let response = timeout(Duration::from_nanos(config.timeout), call).await;
            let verdict = response
                .unwrap_or_else(|_elapsed| Err(config.timeout_failure()))
                .map_or_else(LoadResponseVerdict::Failed, |body| self.codec.check_response(&body, &key, writes));
            let has_failed = matches!(verdict, LoadResponseVerdict::Failed(_));
            let asked = if writes { ExpectedLoadResponseKind::Write } else { ExpectedLoadResponseKind::Read(key) };
            let tallier = LoadResponseTallier { measure_from, allow_misses: config.allow_misses, now: clock::now() };
            self.tally(|tally| tallier.record(tally, (asked, due), verdict, None));
            if has_failed {
                sleep(Duration::from_nanos(RECONNECT_BACKOFF)).await;
            }
        }
    }

    /// Takes the next request of the schedule, and returns when it was due. `None`: the load has ended.
    async fn wait_until_due(&self) -> Option<Nanos> {
        loop {
            let now = clock::now();
            let next_due = {
                let mut schedule = self.schedule.borrow_mut();
                let is_too_late = schedule.end.saturating_add(self.config.timeout) <= now;
                if schedule.is_finished(now) || is_too_late || self.config.stop.load(Ordering::Relaxed) {
                    return None;
                }
                if let Some(due) = schedule.take_due(now) {
                    return Some(due);
                }
                schedule.next_due(now)
            };
            sleep(Duration::from_nanos(next_due - now)).await;
        }
    }

    /// Returns a key, its member, and whether to write it. `None`: each key has had its turn.
    fn draw_request(&self, home: usize) -> Option<(KeyDigits, usize, bool)> {
        let (keys, random) = &mut *self.keys.borrow_mut();
        let (key, server) = keys.next_key_and_server(random, self.config.target.leaders.as_ref(), None, home)?;
        Some((key, server, self.config.read_ratio <= random.random::<f64>()))
    }

    fn tally(&self, record: impl FnOnce(&mut LoadTally)) {
        record(&mut self.config.shared_tally.lock());
    }
}

/// Makes one call, and returns the body of its response.
pub(super) async fn call(
    (member, endpoint): (&SendRequest<Bytes>, &ServerEndpoint),
    path: &str,
    body: Vec<u8>,
) -> Result<Vec<u8>, LoadRequestFailure> {
    let broke = |error: h2::Error| LoadRequestFailure::new("the connection broke", error.to_string());
    let url = format!("http://{}{path}", endpoint.address);
    let head = Request::post(url).header("content-type", "application/grpc").header("te", "trailers").body(());
    let sent = member.clone().ready().await.map_err(broke)?.send_request(head.expect("an address is a host"), false);
    let (response, mut request) = sent.map_err(broke)?;
    request.send_data(body.into(), true).map_err(broke)?;
    let (head, mut stream) = response.await.map_err(broke)?.into_parts();
    let mut body = Vec::new();
    while let Some(chunk) = stream.data().await.transpose().map_err(broke)? {
        stream.flow_control().release_capacity(chunk.len()).map_err(broke)?;
        body.extend_from_slice(&chunk);
    }
    // An error may come without a body, and then has no trailers.
    check_status(&stream.trailers().await.map_err(broke)?.unwrap_or(head.headers)).map(|()| body)
}

pub(super) async fn connect(endpoint: &ServerEndpoint) -> io::Result<SendRequest<Bytes>> {
    let stream = TcpStream::connect(endpoint.address).await?;
    stream.set_nodelay(true)?;
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
    let (member, connection) = builder.handshake(stream).await.map_err(io::Error::other)?;
    // If it fails, so does each call, with its error.
    drop(tokio::runtime::Handle::current().spawn(connection));
    Ok(member)
}

fn check_status(trailers: &HeaderMap) -> Result<(), LoadRequestFailure> {
    let text = |name| trailers.get(name).and_then(|it| it.to_str().ok());
    match text("grpc-status") {
        Some("0") => Ok(()),
        status => Err(LoadRequestFailure::new(
            format!("gRPC status {}", status.unwrap_or("missing")),
            text("grpc-message").unwrap_or_default(),
        )),
    }
}
