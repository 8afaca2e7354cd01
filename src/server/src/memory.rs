//! The budgets of a node's clients, and the watch over the memory of its process.
//!
//! The default limit comes from the cgroups of the process: its container's or its service's. Without one, it comes
//! from the machine.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use steadfast_client::api::units::format_size;
use steadfast_codec::limits;
use steadfast_codec::limits::OVERSHOOT_DIVISOR;
use steadfast_config::memory::{
    BASE_BYTES, CLIENTS_BYTES_MAX, HostMemory, available_data_bytes, bytes_for_clients, client_budget_bytes,
};
use steadfast_raft::node::NodeTuning;
use steadfast_service::Node;
use steadfast_service::events::pubsub::PubSubMemoryBudget;
use steadfast_sys::memory::ProcessMemory;
use tokio::sync::Semaphore;

use crate::allocator;
use crate::sys::{machine_memory_bytes, resident_bytes};

/// The memory of an idle connection with TLS.
const CONNECTION_BYTES: u64 = 12 << 10;
/// How many connections a port has at most, unless the settings say otherwise.
pub(crate) const CONNECTIONS_DEFAULT: u32 = 10_000;
/// The part of the clients' memory for large requests of each protocol. They are copied on their way to the replicas.
const REQUESTS_DIVISOR: u64 = 16;
/// Maximum bytes of large Redis commands, on a node without a memory limit.
const COMMANDS_BYTES_MAX: u64 = 128 << 20;
/// Maximum bytes of unsent Redis replies, on a node without a memory limit.
const REPLIES_BYTES_MAX: u64 = 128 << 20;
/// The largest request that is read whole.
pub(crate) const REQUEST_BYTES_MAX: u64 = 8 << 20;
/// Bytes that a permit of a [`ClientMemoryBudget`] stands for.
pub(crate) const PERMIT_BYTES: usize = 1 << 10;
/// For each so many bytes of the budget for Redis commands, one client may exceed that budget.
const COMMAND_OVERFLOW_BYTES: usize = 8 << 20;
/// For each so many bytes of the budget for Redis replies, one client may exceed that budget.
const REPLY_OVERFLOW_BYTES: usize = 4 * limits::REPLY_BYTES_MAX;
/// Most clients that exceed one budget at a time.
const OVERFLOWS_MAX: usize = 8;
/// Subscriptions, and unread messages, get at most 1/N of the memory limit.
const SUBSCRIPTIONS_DIVISOR: u64 = 16;
const MESSAGES_DIVISOR: u64 = 8;
/// Within the last 1/N of the memory limit, each check releases all freed pages.
const RELEASE_DIVISOR: u64 = 4;
/// What the shards leave free for requests and replies that are on their way, which do not wait for the process to shrink:
/// this much, and one of the largest values if those are larger than under the smallest limit.
const ARRIVING_BYTES: u64 = 40 << 20;
const COVERED_VALUE_BYTES: u64 = 8 << 20;
/// The largest value takes 1/N of the memory limit.
const LARGEST_VALUE_DIVISOR: u64 = 32;
/// Once the process has room for fewer of the largest values than this, they take turns on their way in and out. That
/// includes a cache that has borrowed the clients' reserve.
const TIGHT_BELOW_VALUES: u64 = 8;
const TIGHT_BELOW_BYTES_MIN: u64 = 72 << 20;
/// A node that is loading its data warns within the last 1/N of the memory limit.
const LOADING_WARNING_DIVISOR: u64 = 8;
const TIGHT_CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// With less than this left of the memory limit, freed pages are released at once: large writes can free as much between
/// two checks.
const PROMPT_RELEASE_BYTES: u64 = 384 << 20;
const RELEASE_INTERVAL: Duration = Duration::from_millis(50);
const STARTUP_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// What clients may take of a node's memory. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct ClientMemoryPools {
    pub(crate) limit_bytes: Option<u64>,
    /// How many connections a port may have, if there are descriptors for them.
    pub(crate) connections_max: u32,
    /// The pool for large HTTP bodies.
    pub(crate) http: Arc<ClientMemoryBudget>,
    /// The pool for what JSON bodies take once they are parsed.
    pub(crate) http_parsed: Arc<ClientMemoryBudget>,
    /// The pool for values over [`limits::VALUE_BYTES_MAX`]. They may take long, and other bodies must not wait for them.
    pub(crate) http_values: Arc<ClientMemoryBudget>,
    /// The pool for the lines of imports, which may take longer still.
    pub(crate) http_imports: Arc<ClientMemoryBudget>,
    /// The pool for large Redis commands.
    pub(crate) redis: Arc<ClientMemoryBudget>,
    /// The pool for large replies to Redis commands.
    pub(crate) redis_replies: Arc<ClientMemoryBudget>,
    /// For the commands of clients that send a whole pipeline before they read.
    pub(crate) redis_backlog: Arc<ClientMemoryBudget>,
    /// For open transactions, watched keys and blocked commands.
    pub(crate) redis_parked: Arc<ClientMemoryBudget>,
    /// For the largest possible replies of writes in flight. `None`: there is no limit.
    pub(crate) redis_in_flight: Option<Arc<ClientMemoryBudget>>,
}

/// Memory that requests wait for, before they are read. All ports of a node share it.
#[derive(Debug)]
pub(crate) struct ClientMemoryBudget {
    pub(crate) bytes: usize,
    pub(crate) permits: Arc<Semaphore>,
    /// Each of these lets one client exceed the budget, which prevents a deadlock.
    pub(crate) overflow_permits: Arc<Semaphore>,
    /// How many clients wait for the budget.
    pub(crate) waiting: AtomicUsize,
    /// Whether the process is so near its limit that large reservations take turns.
    pub(crate) is_tight: AtomicBool,
    /// Has one permit.
    pub(crate) large_turn: Arc<Semaphore>,
    /// Held by the first of those that wait for that turn.
    pub(crate) next_in_turn: tokio::sync::Mutex<()>,
}

impl ClientMemoryPools {
    pub(crate) fn new(limit_bytes: Option<u64>) -> Self {
        let share = limit_bytes.map(|limit| client_budget_bytes(limit) / REQUESTS_DIVISOR);
        let pool = |unlimited| ClientMemoryBudget::new(share.unwrap_or(unlimited));
        // Two pools get two shares each, as far as the other four leave room.
        let two_shares = limit_bytes
            .zip(share)
            .map(|(limit, share)| (2 * share).min((bytes_for_clients(limit) - 4 * budget_bytes(share) as u64) / 2));
        let replies = two_shares.unwrap_or(REPLIES_BYTES_MAX);
        let values = share.unwrap_or(CLIENTS_BYTES_MAX);
        let affordable = limit_bytes.map(|limit| client_budget_bytes(limit) / 2 / CONNECTION_BYTES);
        let affordable = affordable.and_then(|count| u32::try_from(count).ok()).unwrap_or(u32::MAX);
        Self {
            limit_bytes,
            connections_max: affordable.clamp(1, CONNECTIONS_DEFAULT),
            // Slow uploads hold their part for seconds; slow Redis clients are cut off.
            http: pool(CLIENTS_BYTES_MAX),
            http_parsed: pool(CLIENTS_BYTES_MAX),
            // One overflow permit, so that one slow upload keeps nobody waiting.
            http_values: ClientMemoryBudget::with_overflow(values, budget_bytes(values)),
            http_imports: pool(CLIENTS_BYTES_MAX),
            redis: ClientMemoryBudget::with_overflow(share.unwrap_or(COMMANDS_BYTES_MAX), COMMAND_OVERFLOW_BYTES),
            redis_replies: ClientMemoryBudget::with_overflow(replies, REPLY_OVERFLOW_BYTES),
            redis_backlog: ClientMemoryBudget::new(two_shares.unwrap_or(CLIENTS_BYTES_MAX)),
            redis_parked: pool(CLIENTS_BYTES_MAX),
            // Hardly any reply is as large as it might be, so this is not set aside.
            redis_in_flight: limit_bytes
                .map(|limit| ClientMemoryBudget::new(client_budget_bytes(limit.saturating_sub(BASE_BYTES)))),
        }
    }

    /// Returns what subscribers may take.
    pub(crate) fn pubsub_memory_budget(&self) -> PubSubMemoryBudget {
        let part =
            |part: u64| self.limit_bytes.and_then(|limit| usize::try_from(limit / part).ok()).unwrap_or(usize::MAX);
        PubSubMemoryBudget {
            subscriptions_bytes: part(SUBSCRIPTIONS_DIVISOR).min(limits::SUBSCRIPTIONS_BYTES_MAX),
            // What waits for other nodes counts too, and must leave room for subscribers.
            messages_bytes: part(MESSAGES_DIVISOR).clamp(2 * limits::RELAYED_BYTES_MAX, limits::MESSAGES_BYTES_MAX),
        }
    }

    /// Returns the bytes that large requests and replies hold now, besides large HTTP values and imports.
    pub(crate) fn requests_held_bytes(&self) -> u64 {
        self.request_pools().iter().map(|pool| pool.held_bytes() as u64).sum()
    }

    /// Returns the most bytes that large requests and replies can hold.
    pub(crate) fn requests_bytes_max(&self) -> u64 {
        self.request_pools().iter().map(|pool| pool.bytes as u64).sum()
    }

    /// Sets whether large values take turns on their way in and out.
    pub(crate) fn set_tight(&self, is_tight: bool) {
        let budgets = [&self.http_values, &self.http_imports, &self.redis, &self.redis_replies];
        budgets.into_iter().for_each(|it| it.is_tight.store(is_tight, Relaxed));
    }

    /// Keeps the budgets tight for as long as the process is near its limit.
    pub(crate) async fn tighten_near_limit(self, limit_bytes: u64) {
        let tight_below_bytes = (TIGHT_BELOW_VALUES * largest_value_bytes(limit_bytes)).max(TIGHT_BELOW_BYTES_MIN);
        loop {
            let left_bytes = limit_bytes.saturating_sub(resident_bytes());
            self.set_tight(left_bytes < tight_below_bytes);
            let is_near = left_bytes < tight_below_bytes + TIGHT_BELOW_BYTES_MIN;
            tokio::time::sleep(if is_near { TIGHT_CHECK_INTERVAL } else { RELEASE_INTERVAL }).await;
        }
    }

    fn request_pools(&self) -> [&ClientMemoryBudget; 6] {
        [&self.http, &self.http_parsed, &self.redis, &self.redis_replies, &self.redis_backlog, &self.redis_parked]
    }
}

impl ClientMemoryBudget {
    pub(crate) fn new(bytes: u64) -> Arc<Self> {
        Self::with_overflow(bytes, usize::MAX)
    }

    /// Returns a budget that one client may exceed for each `overflow_bytes` of it.
    fn with_overflow(bytes: u64, overflow_bytes: usize) -> Arc<Self> {
        let bytes = budget_bytes(bytes);
        let [permits, overflow_permits] = [bytes / PERMIT_BYTES, OVERFLOWS_MAX.min(bytes / overflow_bytes)]
            .map(|count| Arc::new(Semaphore::new(count)));
        let (large_turn, (waiting, is_tight, next_in_turn)) = (Arc::new(Semaphore::new(1)), Default::default());
        Arc::new(Self { bytes, permits, overflow_permits, waiting, is_tight, large_turn, next_in_turn })
    }

    /// Returns the bytes that are reserved now.
    pub(crate) fn held_bytes(&self) -> usize {
        self.bytes - self.permits.available_permits() * PERMIT_BYTES
    }
}

/// Returns the size of a budget of about `bytes`: whole permits, and room for two requests at least.
fn budget_bytes(bytes: u64) -> usize {
    usize::try_from(bytes.max(2 * REQUEST_BYTES_MAX)).expect("2 GiB at most") / PERMIT_BYTES * PERMIT_BYTES
}

/// Explains why the settings cannot keep a node within a limit, if so.
pub(crate) fn explain_overcommit(limit_bytes: u64, settings: &NodeTuning) -> Option<String> {
    let room_bytes = available_data_bytes(limit_bytes, settings.log_memory_bytes_max);
    let data_bytes = settings.memory_bytes_max.filter(|bytes| room_bytes < *bytes)?;
    let [limit, room, data] = [limit_bytes, room_bytes, data_bytes].map(|bytes| bytes >> 20);
    Some(format!(
        "a memory limit of {limit}MiB has room for {room}MiB of data, but memory_max is {data}MiB: under load \
         this node may exceed the limit; raise it, or lower memory_max or log_memory_bytes_max"
    ))
}

fn largest_value_bytes(limit_bytes: u64) -> u64 {
    (limit_bytes / LARGEST_VALUE_DIVISOR).min(limits::VALUE_BYTES_DEFAULT as u64)
}

/// Returns the limit by which shards hold back large writes and scripts.
pub(crate) fn process_memory(limit_bytes: u64) -> ProcessMemory {
    let value_bytes = Some(largest_value_bytes(limit_bytes)).filter(|bytes| COVERED_VALUE_BYTES < *bytes);
    let arriving_bytes = ARRIVING_BYTES + value_bytes.unwrap_or(0);
    let memory = ProcessMemory::new(limit_bytes.saturating_sub(arriving_bytes), resident_bytes);
    ProcessMemory { release_empty_pages: Some(allocator::release_freed_pages), ..memory }
}

/// Returns freed memory to the system for as long as the process runs, and the sooner the nearer the limit is: under
/// load, a second of it is hundreds of MiB. It takes a thread of its own, which no request holds up.
#[expect(clippy::disallowed_methods, reason = "no runtime shares the thread")]
pub(crate) fn keep_releasing_freed_pages(limit_bytes: Option<u64>) -> ! {
    loop {
        let left_bytes = limit_bytes.map_or(u64::MAX, |limit| limit.saturating_sub(resident_bytes()));
        let is_prompt = left_bytes < PROMPT_RELEASE_BYTES;
        allocator::set_prompt_release(is_prompt);
        if limit_bytes.is_some_and(|limit| left_bytes < limit / RELEASE_DIVISOR) {
            allocator::release_freed_pages();
        } else {
            allocator::release_expired_pages();
        }
        std::thread::sleep(if is_prompt { TIGHT_CHECK_INTERVAL } else { RELEASE_INTERVAL });
    }
}

/// Says what to do before a container would kill a node that is loading its data.
pub(crate) async fn warn_if_loading_nears(limit_bytes: u64) {
    while resident_bytes() < limit_bytes - limit_bytes / LOADING_WARNING_DIVISOR {
        tokio::time::sleep(STARTUP_CHECK_INTERVAL).await;
    }
    tracing::warn!(
        "this node is still starting, and has taken seven eighths of its memory limit of {}; if it is killed, its data \
         is safe on disk: raise the limit of its container or service, and memory_limit, and start it again",
        format_size(limit_bytes)
    );
}

/// Says what to do if a node starts with more data than a full node has. Returns once it has, or once the node is ready.
pub(crate) async fn warn_if_data_exceeds_its_limit(node: &Node) {
    let Some(bytes_max) = node.memory_bytes_max() else { return };
    loop {
        let is_ready = node.status().why_not_ready().is_none();
        let bytes = node.status().data_bytes();
        if bytes_max + bytes_max / OVERSHOOT_DIVISOR + node.tuning().lendable_bytes < bytes {
            return tracing::warn!(
                "this node holds {} of data, and its memory_max is {}: it evicts keys if the cluster has a policy for \
                 that, and otherwise refuses writes that add data; raise memory_limit or memory_max and restart it, \
                 replace it with a larger node, or delete keys",
                format_size(bytes),
                format_size(bytes_max)
            );
        }
        if is_ready || node.cluster_id().is_none() {
            return;
        }
        tokio::time::sleep(STARTUP_CHECK_INTERVAL).await;
    }
}

/// A cgroup limit of at least this size means unlimited: cgroup v1 has no other way to say so.
const UNLIMITED_FROM_BYTES: u64 = 1 << 60;

pub fn host_memory() -> HostMemory {
    HostMemory { container_bytes: cgroup_limit_bytes(), machine_bytes: machine_memory_bytes() }
}

/// Returns the lowest cgroup memory limit, if any.
pub(crate) fn cgroup_limit_bytes() -> Option<u64> {
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    lowest_cgroup_limit(&groups, Path::new("/sys/fs/cgroup"))
}

/// `groups` has a line for each hierarchy, `ID:CONTROLLERS:GROUP`, without controllers for version 2.
fn lowest_cgroup_limit(groups: &str, root: &Path) -> Option<u64> {
    let limits = groups.lines().filter_map(|line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let (hierarchy, file) = match controllers {
            "" => (root.to_owned(), "memory.max"),
            _ if controllers.split(',').any(|it| it == "memory") => (root.join("memory"), "memory.limit_in_bytes"),
            _ => return None,
        };
        // Ancestor groups apply too. If the host's path does not exist in the container, the root
        // is the container's group.
        let all = Path::new(group.trim_start_matches('/')).ancestors();
        let limits = all.filter_map(|group| {
            let limit = fs::read_to_string(hierarchy.join(group).join(file)).ok()?;
            limit.trim().parse().ok().filter(|bytes| *bytes < UNLIMITED_FROM_BYTES)
        });
        limits.min()
    });
    limits.min()
}

#[cfg(test)]
mod tests {
    use steadfast_config::memory::default_memory_max;

    use super::*;

    #[test]
    fn settings_exceeding_the_memory_limit_are_reported() {
        let (limit, log) = (1 << 30, 128 << 20);
        let with =
            |data| NodeTuning { memory_bytes_max: Some(data), log_memory_bytes_max: log, ..NodeTuning::default() };
        assert_eq!(explain_overcommit(limit, &with(default_memory_max(limit, log))), None);
        let warning = explain_overcommit(limit, &with(900 << 20)).expect("too much");
        assert!(warning.contains("1024MiB has room for 537MiB of data, but memory_max is 900MiB"));
    }

    #[test]
    fn default_settings_fit_every_memory_limit() {
        for (limit_mib, log_mib, data_mib) in [(256, 32, 32), (512, 64, 204), (1024, 128, 537), (16_384, 192, 12_057)] {
            let (limit, log) = (limit_mib << 20, log_mib << 20);
            let data = default_memory_max(limit, log);
            let settings =
                NodeTuning { memory_bytes_max: Some(data), log_memory_bytes_max: log, ..NodeTuning::default() };
            assert_eq!((data >> 20, explain_overcommit(limit, &settings)), (data_mib, None));
        }
    }

    #[test]
    fn clients_get_a_fraction_of_the_memory_limit() {
        let parts = |limit| {
            let memory = ClientMemoryPools::new(limit);
            (memory.connections_max, memory.http.bytes >> 20, memory.redis.bytes >> 20)
        };
        assert_eq!(parts(None), (10_000, 1_024, 128));
        assert_eq!(parts(Some(2 << 30)), (10_000, 32, 32));
        assert_eq!(parts(Some(1 << 30)), (10_000, 16, 16));
        assert_eq!(parts(Some(64 << 20)), (682, 16, 16));
    }

    #[test]
    fn budgets_of_requests_add_up_to_the_clients_part() {
        for limit_bytes in (256..70_000).step_by(64).map(|mib: u64| mib << 20) {
            let bytes = ClientMemoryPools::new(Some(limit_bytes)).requests_bytes_max();
            assert!(bytes <= bytes_for_clients(limit_bytes), "{bytes} of {limit_bytes}");
        }
    }

    #[test]
    fn the_lowest_cgroup_v1_or_v2_limit_applies() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let limit = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().expect("it has one")).expect("a directory");
            fs::write(path, text).expect("a file");
        };
        let found = |groups: &str| lowest_cgroup_limit(groups, root.path());
        assert_eq!(found("0::/\n"), None);
        limit("memory.max", "max\n");
        limit("a.slice/memory.max", "2000\n");
        limit("a.slice/b.service/memory.max", "max\n");
        limit("a.slice/c.service/memory.max", "1000\n");
        assert_eq!(found("0::/\n"), None);
        assert_eq!(found("0::/a.slice/b.service\n"), Some(2000));
        assert_eq!(found("0::/a.slice/c.service\n"), Some(1000));
        limit("memory/memory.limit_in_bytes", "9223372036854771712\n");
        assert_eq!(found("3:cpu,memory:/\n0::/\n"), None);
        limit("memory/memory.limit_in_bytes", "3000\n");
        assert_eq!(found("5:cpuset:/\n4:memory:/docker/0123\n"), Some(3000), "the host's name");
    }
}
