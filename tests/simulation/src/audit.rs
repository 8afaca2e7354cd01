//! What must hold once the faults have ended: every request is answered, every copy becomes true, every backup restores
//! to the state of its instant, counted memory equals what is stored, and tables empty when their owners go.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use steadfast_data::simulated::{compose_backup, stream_mark};
use steadfast_sys::runtime::Task;
use tokio::time::{Instant, sleep, timeout_at};

use crate::clients::observers::Observer;
use crate::clients::slot_maps::SlotMapReader;
use crate::clients::{ClientProfile, Clients, Connection};
use crate::cluster::LOOK_INTERVAL;
use crate::model::DUMP_SCRIPT;
use crate::names::{self, BACKUP_TTL_MS_MIN, LOCKS, SHORT_TTL_MS_MAX};
use crate::script::{SETTINGS, Script, split_words};
use crate::tools::process::ToolHost;
use crate::tools::site::Site;
use crate::value::Value;

/// How long anything may take once the faults have ended.
const BOUND: Duration = Duration::from_secs(15);
/// A session's list of keys is pruned after 30 s at the latest, and a request may have a timeout of as long.
const LONG_BOUND: Duration = Duration::from_secs(45);
/// How long membership changes may take to end.
const MOVING_BOUND: Duration = Duration::from_secs(180);
/// Most backups of a run that are restored.
const RESTORES_MAX: usize = 2;
/// Deletes the miss leases, which no command shows, and returns the memory of all keys.
/// It makes few calls, since each may be a round trip within a short `redis_timeout_ms`.
const USAGE_SCRIPT: &str = "local sum = 0 for _, db in ipairs({0, 1, 2, 9}) do redis.call('SELECT', db) \
    local exists, missing = {}, {} for _, key in ipairs(redis.call('KEYS', '*')) do \
    exists[key] = true sum = sum + redis.call('MEMORY', 'USAGE', key) end \
    for _, key in ipairs(ARGV) do if not exists[key] then missing[#missing + 1] = key end end \
    if missing[1] then redis.call('DEL', unpack(missing)) end end return sum";
/// The metrics that are 0 in a cluster without keys, sessions and clients.
const EMPTY_METRICS: [&str; 7] = [
    "steadfast_memory_bytes{part=\"data\"}",
    "steadfast_memory_bytes{part=\"sessions\"}",
    "steadfast_memory_bytes{part=\"requests\"}",
    "steadfast_shard_keys{",
    "steadfast_shard_key_waits{",
    "steadfast_redis_connections",
    "steadfast_memcached_connections",
];

#[derive(Debug)]
pub(crate) struct Audit<'a> {
    script: &'a Script,
    clients: &'a Clients,
    redis: Arc<ClientProfile>,
    http: Arc<ClientProfile>,
}

impl<'a> Audit<'a> {
    pub(crate) fn new(script: &'a Script, clients: &'a Clients) -> Self {
        let [redis, http] = ["redis", "http"].map(|protocol| ClientProfile::new("audit", &split_words(protocol)));
        Self { script, clients, redis, http }
    }

    /// Repeats a check until it finds nothing, and reports what it finds last. Returns whether it has passed.
    pub(crate) async fn eventually(&self, bound: Duration, mut find: impl AsyncFnMut() -> Option<String>) -> bool {
        let (deadline, mut pause) = (Instant::now() + bound, LOOK_INTERVAL / 4);
        while let Some(problem) =
            timeout_at(deadline + LONG_BOUND, Box::pin(find())).await.unwrap_or_else(|_| Some(hangs()))
        {
            if deadline < Instant::now() {
                self.clients.cluster.report_violation(problem);
                return false;
            }
            sleep(pause).await;
            // Not a multiple of any interval of the nodes.
            pause = (pause * 3 / 2).min(Duration::from_millis(530));
        }
        true
    }

    fn some_member(&self) -> usize {
        self.clients.cluster.members().first().map_or(0, |(machine, _)| machine.index)
    }

    async fn command(&self, text: &str) -> Value {
        self.clients.ask(&self.redis, self.some_member(), text, false).await.unwrap_or_else(|| Value::error("no reply"))
    }

    /// Sends an HTTP request until it has one of these statuses.
    pub(crate) async fn administer(&self, text: &str, statuses: &[i64]) -> bool {
        let ask = async || {
            let response = self.clients.ask(&self.http, self.some_member(), text, true).await.unwrap_or(Value::Nil);
            let is_done = response.get("status").as_int().is_some_and(|status| statuses.contains(&status));
            (!is_done).then(|| format!("an operator is not served with all well: {text} gets {response}"))
        };
        self.eventually(LONG_BOUND, ask).await
    }

    pub(crate) async fn wait_for_replies(&self, exchanges: Vec<Task<Option<Connection>>>) {
        if timeout_at(Instant::now() + LONG_BOUND, futures_util::future::join_all(exchanges)).await.is_err() {
            let history = self.clients.history.lock();
            let open = history.iter().filter_map(|it| Some((it.sent_ms, &it.requests.get(it.replies.len())?.text)));
            self.clients
                .cluster
                .report_violation(format!("a request is never answered: one of {:?}", open.collect::<Vec<_>>()));
        }
    }

    /// Undoes what operators have left half done, and waits until the cluster is at rest.
    pub(crate) async fn wait_for_rest(&self) -> bool {
        let undoings = [
            ("/v1/restore/", "POST /v1/restore/abandon"),
            ("/v1/placement/pause", "POST /v1/placement/resume"),
            ("\"enabled\":false", "POST /v1/users/app {\"enabled\":true}"),
        ];
        for (_, request) in undoings.iter().filter(|(done, _)| self.script.mentions(done)) {
            self.administer(request, &[200, 202]).await;
        }
        let cluster = &self.clients.cluster;
        let nodes = cluster.members().first().map(|(_, node)| node.status().cluster().nodes).unwrap_or_default();
        for node in nodes.iter().filter(|_| self.script.mentions("/drain")) {
            self.administer(&format!("POST /v1/cluster/nodes/{}/undrain", node.node.0), &[200, 202, 404, 409]).await;
        }
        let bound = if self.script.changes_members() { MOVING_BOUND } else { BOUND };
        self.eventually(bound, async || cluster.find_unrest().await).await
    }

    /// Reads everything for the model. If log time `has_gone_on`, each short TTL must end first.
    pub(crate) async fn read_everything(&self, has_gone_on: bool) {
        let dump = format!("EVAL_RO `{DUMP_SCRIPT}` 0 0");
        let is_short = |row: &&Value| row.items()[2].as_int().is_some_and(|ms| ms.cast_unsigned() < SHORT_TTL_MS_MAX);
        let find_survivor = async || {
            let all = self.command(&dump).await;
            all.items()
                .iter()
                .find(is_short)
                .filter(|_| has_gone_on)
                .map(|row| format!("a key outlives its TTL: {row}"))
        };
        self.eventually(BOUND, find_survivor).await;
        let members =
            self.clients.cluster.members().into_iter().map(|(machine, _)| (machine.index, "DBSIZE".to_owned()));
        let others = [dump, "SESSION LIST".to_owned()].into_iter().chain(LOCKS.map(|lock| format!("LOCKINFO {lock}")));
        for (node, text) in members.collect::<Vec<_>>().into_iter().chain(others.map(|text| (self.some_member(), text)))
        {
            let ask = async || {
                let reply =
                    self.clients.ask(&self.redis, node, &text, true).await.unwrap_or_else(|| Value::error("no reply"));
                reply.is_error().then(|| format!("a node does not serve with all well: m{} has {reply}", node + 1))
            };
            self.eventually(BOUND, ask).await;
        }
    }

    pub(crate) async fn check_copies(&self, observers: &[Arc<Observer>], mut connections: Vec<Connection>) {
        for observer in observers {
            self.eventually(BOUND, async || observer.find_difference(self.some_member()).await).await;
        }
        for connection in connections.iter_mut().filter(|it| !it.tracked.is_empty()) {
            self.eventually(BOUND, async || self.clients.find_stale_read(connection, self.some_member()).await).await;
        }
    }

    /// Judges a cluster client's commands on all keys by each of its maps, and flushes a master by the oldest.
    pub(crate) async fn check_slot_maps(&self, reader: &SlotMapReader) {
        let may_regroup = self.script.changes_members() || self.script.mentions("lose-disk");
        let find_wrong = async || {
            let Some(latest) = reader.read_map(self.some_member()).await else {
                return Some("there is no slot map".to_owned());
            };
            for map in if may_regroup { vec![latest] } else { reader.maps() } {
                if let Some(wrong) = reader.find_wrong_reply(&map).await {
                    return Some(wrong);
                }
            }
            None
        };
        self.eventually(BOUND, find_wrong).await;
        let map =
            if may_regroup { reader.read_map(self.some_member()).await } else { reader.maps().into_iter().next() };
        // Only once: a second flush would not show what the first has deleted.
        if let Some(wrong) = reader.find_wrong_flush(&map.unwrap_or_default()).await {
            self.clients.cluster.report_violation(wrong);
        }
    }

    pub(crate) async fn check_memory(&self) {
        let usage = format!("EVAL `{USAGE_SCRIPT}` 0 {}", names::all_keys().collect::<Vec<_>>().join(" "));
        let compare = async || {
            let stored = self.command(&usage).await;
            let shards =
                self.clients.cluster.members().into_iter().flat_map(|(_, node)| node.status().cluster().shards);
            let shards: BTreeMap<_, _> = shards.filter(|it| 0 < it.shard.0).map(|it| (it.shard, it.bytes)).collect();
            let counted = shards.values().sum::<u64>().cast_signed();
            (stored != Value::Int(counted))
                .then(|| format!("counted memory is not what is stored: {counted} and {stored}"))
        };
        self.eventually(BOUND, compare).await;
    }

    /// Empties the cluster.
    pub(crate) async fn check_tables_empty(&self) {
        let flush = async || {
            Some(self.command("FLUSHALL").await).filter(Value::is_error).map(|it| format!("a flush fails: {it}"))
        };
        self.eventually(BOUND, flush).await;
        for session in self.command("SESSION LIST").await.items().iter().map(|it| &it.items()[1]) {
            let find_keys = async || {
                let info = self.command(&format!("SESSION INFO {session}")).await;
                let keys = info.items().last().filter(|keys| !keys.items().is_empty());
                keys.map(|keys| format!("a table keeps what has gone: a session lists the deleted keys {keys}"))
            };
            self.eventually(LONG_BOUND, find_keys).await;
            self.command(&format!("SESSION CLOSE {session}")).await;
        }
        self.eventually(BOUND, async || self.find_leftover().await).await;
    }

    async fn find_leftover(&self) -> Option<String> {
        let forgets = self.script.options(SETTINGS).has("idempotency_ttl_ms");
        let is_watched = |line: &&str| {
            EMPTY_METRICS.iter().any(|it| line.starts_with(it))
                || forgets && line.starts_with("steadfast_memory_bytes{part=\"idempotency\"}")
        };
        for (machine, _) in self.clients.cluster.members() {
            let response =
                self.clients.ask(&self.http, machine.index, "GET /metrics", false).await.unwrap_or(Value::Nil);
            let lines: Vec<_> = response.get("body").as_str().lines().filter(is_watched).collect();
            let left = if lines.len() < EMPTY_METRICS.len() - 2 {
                Some(&"no metrics")
            } else {
                lines.iter().find(|line| !line.ends_with(" 0"))
            };
            if let Some(line) = left {
                return Some(format!("a table keeps what has gone: m{} has {line}", machine.index + 1));
            }
        }
        None
    }

    /// Restores the run's last backups and marks, each into a cluster of its own. Returns their dumps by the places of their
    /// exchanges.
    pub(crate) async fn restore_backups(&self) -> BTreeMap<usize, Value> {
        let (history, mut dumps) = (self.clients.history.lock().clone(), BTreeMap::new());
        let files_of = |request: &str| {
            let exchanges = history.iter().enumerate().filter(|(_, it)| it.requests[0].text.starts_with(request));
            let responses = exchanges.filter_map(|(place, it)| Some((place, &it.replies.first()?.1)));
            let files = responses.filter(|(_, it)| it.get("status") == &Value::Int(200));
            Vec::from_iter(files.map(|(place, it)| (place, it.get("body").bytes())))
        };
        let (backups, stream) = (files_of("GET /v1/backup"), files_of("POST /v1/backup/changes"));
        let backups = backups.iter().rev().take(RESTORES_MAX).map(|(place, file)| (*place, Ok(file.to_vec())));
        let marks = stream.iter().rev().step_by(2).take(RESTORES_MAX);
        for (place, backup) in backups.chain(marks.map(|(place, file)| (*place, compose_up_to(file, &stream)))) {
            match async { Box::pin(self.restore(&backup?, place)).await }.await {
                Ok(dump) => drop(dumps.insert(place, dump)),
                Err(why) => self.clients.cluster.report_violation(format!("a backup does not restore: {why}")),
            }
        }
        dumps
    }

    async fn restore(&self, backup: &[u8], place: usize) -> Result<Value, String> {
        let file = tempfile::NamedTempFile::new().expect("there is room");
        std::fs::write(&file, backup).expect("there is room");
        // A quota is divided among the shards, and would then evict.
        let shards = if self.script.mentions("quota") { 1 } else { 1 + place % 3 };
        let shape = format!(
            "shards={shards} segment_bytes={}",
            self.clients.cluster.options.number("segment_bytes", 256 << 10)
        );
        let site = Site::start(&shape).await;
        let words = ["restore", &file.path().to_string_lossy(), "--allow-eviction"];
        ToolHost::new(0, 0.0, &[("new", &site)]).run("new", &words, None).await.expect("it is not killed")?;
        let (cluster, target) = (&site.clients.cluster, Audit::new(self.script, &site.clients));
        let dump = target.command(&format!("EVAL_RO `{DUMP_SCRIPT}` 0 {BACKUP_TTL_MS_MIN}")).await;
        cluster.machines[0].stop().await?;
        cluster.violations().pop().map_or(Ok(dump), Err)
    }
}

/// Returns the backup that `last` makes with the files of `stream` that it continues.
fn compose_up_to(last: &[u8], stream: &[(usize, &[u8])]) -> Result<Vec<u8>, String> {
    let file_with = |id| stream.iter().map(|(_, file)| *file).find(|it| stream_mark(it).is_some_and(|it| it.id == id));
    let mut chain = Vec::from_iter(std::iter::successors(Some(last), |file| file_with(stream_mark(file)?.base?)));
    chain.reverse();
    compose_backup(&chain).map_err(|error| error.to_string())
}

fn hangs() -> String {
    "a request is never answered: one of the audit's".to_owned()
}
