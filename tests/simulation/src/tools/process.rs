//! The process of a command, and its way to the clusters: a load balancer that loses, repeats and delays requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use steadfast_client::transport::{Request, Response, Transport};
use steadfast_data::simulated::{SimulatedProcess, run_command};
use steadfast_sys::runtime::{self, Task};
use tokio::sync::{Notify, oneshot};
use tokio::time::{sleep, timeout};

use super::site::Site;
use crate::value::Value;

/// How long the client waits for a response that has no timeout of its own.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// How often an operator repeats a command before giving up.
const REPEATS_MAX: usize = 60;

#[derive(Debug)]
pub(crate) struct ToolHost {
    sites: Mutex<BTreeMap<&'static str, Arc<Site>>>,
    random: Mutex<Xoshiro256PlusPlus>,
    /// The share of requests that meet a fault.
    fault_share: f64,
    /// After how many more requests the process is killed.
    requests_left: Mutex<Option<usize>>,
    killed: Notify,
    /// All requests that may have changed something.
    sent: Mutex<Vec<AddressedRequest>>,
    deliveries: Mutex<Vec<Task<()>>>,
    said: Mutex<Vec<String>>,
}

#[derive(Clone, Debug)]
struct AddressedRequest {
    site: Arc<Site>,
    node: usize,
    words: Vec<Bytes>,
}

impl ToolHost {
    /// The sites are reached as `http://NAME`.
    pub(crate) fn new(seed: u64, fault_share: f64, sites: &[(&'static str, &Arc<Site>)]) -> Arc<Self> {
        let sites = Mutex::new(sites.iter().map(|(name, site)| (*name, Arc::clone(site))).collect());
        let random = Xoshiro256PlusPlus::seed_from_u64(seed).into();
        let (requests_left, killed, sent, deliveries, said) = Default::default();
        Arc::new(Self { sites, random, fault_share, requests_left, killed, sent, deliveries, said })
    }

    pub(super) fn point(&self, name: &'static str, site: &Arc<Site>) {
        self.sites.lock().insert(name, Arc::clone(site));
    }

    /// Runs a command against a site. `None`: it was killed as it sent its request with the index `killed_at`.
    pub(crate) async fn run(
        self: &Arc<Self>,
        site: &str,
        words: &[&str],
        killed_at: Option<usize>,
    ) -> Option<Result<(), String>> {
        *self.requests_left.lock() = killed_at;
        let endpoint = format!("http://{site}");
        let words = [&["--quiet", "--endpoint", &endpoint], words].concat();
        let process = Arc::clone(self);
        let ended = tokio::select! {
            biased;
            () = self.killed.notified() => None,
            ended = run_command(process, &words) => Some(ended),
        };
        self.say(&format!("{} ends with {ended:?}", words[3]));
        ended
    }

    /// Repeats a command as its errors advise. Returns any other error.
    pub(super) async fn run_as_advised(self: &Arc<Self>, site: &str, words: &[&str]) -> Result<(), String> {
        for _ in 0..REPEATS_MAX {
            let Some(Err(error)) = self.run(site, words, None).await else { return Ok(()) };
            let is_passing = ["repeat the command", "did not respond", "could be reached", "try again", "retry"];
            if !is_passing.iter().any(|advice| error.contains(advice)) {
                return Err(error);
            }
            sleep(Duration::from_millis(300)).await;
        }
        Err(format!("a command never succeeds: {}", self.last_words()))
    }

    /// Runs a command as a service, which is killed now and then, and started again.
    pub(super) async fn supervise(self: &Arc<Self>, site: &str, words: &[&str]) -> ! {
        loop {
            let (killed_at, pause_ms) = (self.draw(5..60), self.draw(0..2_000));
            self.run(site, words, Some(killed_at)).await;
            sleep(Duration::from_millis(pause_ms as u64)).await;
        }
    }

    /// Waits for the requests that are on their way, and then delivers all once more, in their order.
    pub(super) async fn deliver_all_again(&self) {
        let deliveries = std::mem::take(&mut *self.deliveries.lock());
        futures_util::future::join_all(deliveries).await;
        let sent = std::mem::take(&mut *self.sent.lock());
        for AddressedRequest { site, node, words } in sent {
            site.send_http(node, words).await;
        }
    }

    pub(super) fn last_words(&self) -> String {
        let said = self.said.lock();
        said[said.len().saturating_sub(8)..].join("\n")
    }

    pub(super) fn draw(&self, range: std::ops::Range<usize>) -> usize {
        self.random.lock().random_range(range)
    }

    fn deliver(
        &self,
        delivery: AddressedRequest,
        delay_ms: usize,
        waiter: Option<(oneshot::Sender<Response>, Duration)>,
    ) {
        self.deliveries.lock().push(runtime::spawn(Box::pin(async move {
            sleep(Duration::from_millis(delay_ms as u64)).await;
            let patience = waiter.as_ref().map_or(RESPONSE_TIMEOUT, |(_, patience)| *patience);
            let response = timeout(patience, delivery.site.send_http(delivery.node, delivery.words)).await;
            if let (Some((waiter, _)), Ok(Some(response))) = (waiter, response) {
                drop(waiter.send(to_response(&response)));
            }
        })));
    }
}

impl Transport for ToolHost {
    fn send(&self, request: Request) -> oneshot::Receiver<Response> {
        let (waiter, response) = oneshot::channel();
        let url = request.url();
        let Some(site) = url.host_str().and_then(|name| self.sites.lock().get(name).cloned()) else { return response };
        let target = url.query().map_or_else(|| url.path().to_owned(), |query| format!("{}?{query}", url.path()));
        let body = [b"=", request.body().and_then(|it| it.as_bytes()).unwrap_or_default()].concat();
        let words = vec![request.method().to_string().into(), target.into(), body.into()];
        let delivery = AddressedRequest { site, node: self.draw(0..12), words };
        if request.method() == "POST" && !url.path().starts_with("/v1/backup") {
            self.sent.lock().push(delivery.clone());
        }
        let mut requests_left = self.requests_left.lock();
        if *requests_left == Some(0) {
            self.killed.notify_waiters();
        }
        *requests_left = requests_left.and_then(|left| left.checked_sub(1));
        let waiter = Some((waiter, request.timeout().copied().unwrap_or(RESPONSE_TIMEOUT)));
        let has_fault = self.random.lock().random_bool(self.fault_share);
        match has_fault.then(|| self.draw(0..5)) {
            Some(0) => {}
            Some(1) => self.deliver(delivery, 0, None),
            Some(2) => self.deliver(delivery, self.draw(0..3_000), None),
            Some(3) => {
                self.deliver(delivery.clone(), self.draw(0..300), None);
                self.deliver(delivery, 0, waiter);
            }
            Some(_) => self.deliver(delivery, self.draw(0..1_000), waiter),
            None => self.deliver(delivery, 0, waiter),
        }
        response
    }
}

impl SimulatedProcess for ToolHost {
    fn wall_ms(&self) -> u64 {
        self.sites.lock().values().next().expect("there is a site").wall_ms()
    }

    fn random_number(&self) -> u64 {
        self.random.lock().random()
    }

    fn say(&self, text: &str) {
        self.said.lock().push(text.to_owned());
    }
}

fn to_response(response: &Value) -> Response {
    let Value::Fields(fields) = response else { unreachable!("a response has fields") };
    let status = response.get("status").as_int().and_then(|it| u16::try_from(it).ok()).expect("it has a status");
    let headers = fields.iter().filter(|(name, _)| name != "status" && name != "body");
    let head =
        headers.fold(http::Response::builder().status(status), |head, (name, value)| head.header(name, value.bytes()));
    head.body(response.get("body").bytes().to_vec()).expect("the headers have come by HTTP").into()
}
