//! Runs a script: bootstrap, set-up, clients beside faults, then the [audit](crate::audit) and the [model](crate::model).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Once};
use std::time::Duration;

use futures_util::future::join_all;
use steadfast_sim::paused_runtime;
use steadfast_sys::runtime;
use tokio::time::{Instant, sleep};

use crate::audit::Audit;
use crate::clients::observers::Observer;
use crate::clients::slot_maps::SlotMapReader;
use crate::clients::subscribers::MessageJudge;
use crate::clients::{ClientProfile, Clients, Connection, Exchange};
use crate::cluster::SimCluster;
use crate::cluster::bootstrap::{bootstrap_cluster, check_that_lost_majority_waits};
use crate::faults::FaultInjector;
use crate::model::{self, Verdict};
use crate::names::SHORT_TTL_MS_MAX;
use crate::script::{FAULT, SETUP, Script};
use crate::value::Value;

/// How long a new cluster runs until each of its nodes is sure to have log time.
const TIME_EXCHANGE: Duration = Duration::from_secs(6);
/// The search recurses for each operation, and unoptimised futures are large.
pub(crate) const STACK_BYTES: usize = 256 << 20;
/// The real time after which a run is named. Most take a second.
const SLOW_RUN_TIME: Duration = Duration::from_mins(1);
pub(crate) const STILL_RUNS: &str = "still runs after a minute, perhaps in a loop that takes no simulated time";

#[derive(Debug, Default)]
pub(crate) struct RunReport {
    pub(crate) violations: Vec<String>,
    /// Why the model has given no verdict, if it has not.
    pub(crate) undecided: Option<String>,
    /// What the faults have done, with the times.
    pub(crate) notes: Vec<String>,
    pub(crate) history: Vec<Exchange>,
    pub(crate) simulated_ms: u64,
    pub(crate) trace: Vec<String>,
}

/// What the model needs besides the history.
struct Evidence {
    /// The dumps of the restored backups.
    restored: BTreeMap<usize, Value>,
    /// Whether log time may have started again from wall clocks that are far off. Then anything may have expired.
    has_time_jumped: bool,
}

thread_local! {
    /// The panics of this thread, which runs one script.
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Records panics wherever they are caught: a node's task that panics ends silently.
fn install_panic_hook() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| match std::thread::current().name() {
            Some("script") => PANICS.with_borrow_mut(|panics| panics.push(format!("a panic: {info}"))),
            _ => before(info),
        }));
    });
}

pub(crate) fn run_script(script: &Script, keeps_trace: bool) -> RunReport {
    let (mut report, panics) = catch_panics(|| run_and_judge(script, keeps_trace));
    report.violations.splice(0..0, panics);
    report
}

/// Calls `tell` if `run` is slow. That is no failure, since the machine may be busy.
pub(crate) fn tell_if_slow<T>(tell: impl FnOnce() + Send, run: impl FnOnce() -> T) -> T {
    let (running, ended) = mpsc::channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(move || (ended.recv_timeout(SLOW_RUN_TIME) == Err(RecvTimeoutError::Timeout)).then(tell));
        let _running = running;
        run()
    })
}

/// Runs a simulation on a thread of its own, so that nothing of an earlier one is left. Returns its panics too.
pub(crate) fn catch_panics<T: Default + Send>(simulate: impl FnOnce() -> T + Send) -> (T, Vec<String>) {
    install_panic_hook();
    let run = || (std::panic::catch_unwind(std::panic::AssertUnwindSafe(simulate)).unwrap_or_default(), PANICS.take());
    let thread = std::thread::Builder::new().name("script".to_owned()).stack_size(STACK_BYTES);
    std::thread::scope(|scope| {
        thread.spawn_scoped(scope, run).expect("a thread starts").join().expect("panics are caught")
    })
}

fn run_and_judge(script: &Script, keeps_trace: bool) -> RunReport {
    let (mut report, evidence) = paused_runtime().block_on(async {
        let cluster = SimCluster::new(script, keeps_trace);
        let clients = Clients::new(&cluster, script.mentions("-select"));
        let evidence = runtime::with_seed(cluster.seed, Box::pin(simulate(script, &clients))).await;
        let (violations, notes, trace) = (cluster.violations(), cluster.notes(), cluster.trace.take_lines());
        let (history, simulated_ms) = (std::mem::take(&mut *clients.history.lock()), cluster.history.now_ms());
        (RunReport { violations, undecided: None, notes, history, simulated_ms, trace }, evidence)
    });
    if evidence.has_time_jumped {
        report.undecided = Some("log time may have jumped".to_owned());
        return report;
    }
    let judgement = model::judge(script, &report.history, &evidence.restored);
    report.violations.extend(judgement.violations);
    match judgement.verdict {
        Verdict::Valid => {}
        Verdict::Invalid(replies) => report.violations.push(format!("no order explains the replies:\n{replies}")),
        Verdict::Undecided(replies) => report.undecided = Some(format!("the search has reached its bound:\n{replies}")),
    }
    report
}

async fn simulate(script: &Script, clients: &Arc<Clients>) -> Evidence {
    let (cluster, audit) = (&clients.cluster, Audit::new(script, clients));
    let (has_registers, are_clocks_far_off) =
        (cluster.options.has("registers"), SHORT_TTL_MS_MAX < script.clock_error_ms());
    Box::pin(bootstrap_cluster(cluster)).await;
    let mut background = vec![runtime::spawn(Arc::clone(cluster).poll_forever())];
    audit.eventually(TIME_EXCHANGE * 3, async || cluster.find_unrest().await).await;
    for line in script.lines_of(SETUP) {
        audit.administer(&crate::script::join_words(&line.words), &[200, 201]).await;
    }
    if has_registers || are_clocks_far_off {
        sleep(TIME_EXCHANGE).await;
    }
    let map_reader =
        (script.mentions("cluster_port") || 6 <= cluster.machines.len()).then(|| SlotMapReader::new(clients));
    if let Some(reader) = &map_reader {
        let lacks_groups = async || {
            let is_lacking = cluster.members().iter().any(|(_, node)| node.regroupings() == 0);
            is_lacking.then(|| "no node groups are recorded".to_owned())
        };
        audit.eventually(TIME_EXCHANGE, lacks_groups).await;
        background.push(runtime::spawn(Box::pin(Arc::clone(reader).run())));
    }
    let declared = script.lines.iter().filter(|line| line.declares_client());
    let profiles = declared.map(|line| ClientProfile::new(&line.actor, &line.words[1..]));
    let (messengers, profiles): (Vec<_>, Vec<_>) =
        profiles.partition(|it| it.options.has("subscriber") || it.options.has("publisher"));
    let changes_shards = ["split", "merge", "/cluster/shards"].iter().any(|it| script.mentions(it));
    let has_two_logs = script.mentions("by=shards") && script.mentions("by=script") || changes_shards;
    let messages = MessageJudge::new(clients, !has_two_logs || script.lines_of(FAULT).all(|it| it.is_reshard()));
    let has_messages = !messengers.is_empty();
    background.extend(messengers.into_iter().map(|it| runtime::spawn(Box::pin(Arc::clone(&messages).run(it)))));
    let (observers, profiles): (Vec<_>, _) =
        profiles.into_iter().partition(|it| it.options.has("watch") || it.options.has("near-cache"));
    let observers: Vec<_> = observers.into_iter().map(|profile| Observer::new(clients, profile)).collect();
    background.extend(observers.iter().map(|observer| runtime::spawn(Box::pin(Arc::clone(observer).run()))));
    let find_idle =
        async || observers.iter().any(|it| !it.has_started()).then(|| "an observer does not start".to_owned());
    audit.eventually(TIME_EXCHANGE, find_idle).await;
    let (started_ms, registers) = (cluster.history.now_ms(), has_registers.then(|| cluster.start_registers()));
    let connections = Box::pin(run_actors(script, clients, profiles)).await;
    cluster.stop_registers(registers.unwrap_or_default()).await;
    if has_messages {
        messages.stop_publishers().await;
    }
    // A dump is a script of a hundred calls, many of them to other nodes.
    cluster.network.make_fast();
    let is_at_rest = audit.wait_for_rest().await;
    let mut breaks = cluster.ttl_unguaranteed_intervals().into_values().flatten();
    let may_have_lost_time =
        breaks.any(|(begin, end)| started_ms < end && (started_ms < begin + 1_000 || are_clocks_far_off));
    if is_at_rest {
        if has_registers {
            cluster.finish_registers(script.mentions("volatile-")).await;
        }
        Box::pin(audit.read_everything(!may_have_lost_time)).await;
        Box::pin(audit.check_copies(&observers, connections)).await;
        audit.eventually(TIME_EXCHANGE * 3, async || messages.find_gap()).await;
        messages.check_open_connections();
        background.drain(1..).for_each(|observer| observer.abort());
        Box::pin(audit.check_memory()).await;
        if let Some(reader) = &map_reader {
            Box::pin(audit.check_slot_maps(reader)).await;
        }
        Box::pin(audit.check_tables_empty()).await;
        if cluster.options.has("settles") {
            cluster.check_leadership_settles().await;
        }
    }
    background.iter().for_each(runtime::Task::abort);
    if is_at_rest && cluster.machines[0].forms_by_itself() && 3 <= cluster.options.number("nodes", 1) {
        Box::pin(check_that_lost_majority_waits(cluster)).await;
    }
    for machine in cluster.machines.iter() {
        cluster.report_if_error(machine.crash(crate::cluster::machine::CrashDiskEffect::Kill).await);
    }
    Evidence {
        restored: Box::pin(audit.restore_backups()).await,
        has_time_jumped: are_clocks_far_off && may_have_lost_time,
    }
}

/// Runs the clients and the faults until all their lines are done and answered. Returns the connections that are left.
async fn run_actors(script: &Script, clients: &Arc<Clients>, profiles: Vec<Arc<ClientProfile>>) -> Vec<Connection> {
    let (cluster, start) = (&clients.cluster, Instant::now());
    cluster.add_note("the script's time begins");
    let lines = |actor: &str| script.lines_of(actor).filter(|line| !line.declares_client()).cloned().collect();
    let run = |it: Arc<ClientProfile>| {
        runtime::spawn(Arc::clone(clients).run_client(Arc::clone(&it), lines(&it.name), start))
    };
    let running: Vec<_> = profiles.into_iter().map(run).collect();
    Box::pin(FaultInjector::new(cluster).run(lines(FAULT), start)).await;
    // A panic is reported by its hook.
    let (connections, exchanges): (Vec<_>, Vec<_>) = join_all(running).await.into_iter().flatten().unzip();
    Audit::new(script, clients).wait_for_replies(exchanges.into_iter().flatten().collect()).await;
    connections.into_iter().flatten().collect()
}
