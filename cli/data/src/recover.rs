//! `steadfast cluster recover`

use std::io::{self, IsTerminal};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use rustix::fs::Mode;
use rustix::process::{geteuid, umask};
use steadfast_backup::checkpoint::reset_checkpoint;
use steadfast_cli::command::cluster::RecoverCliArgs;
use steadfast_cli::command::stderr::print_stderr;
use steadfast_cli::command::{CliError, GlobalCliOptions};
use steadfast_cli::output::CliCommandResult;
use steadfast_cli::output::backup::BackupOutput;
use steadfast_cli::output::style::TerminalStyle;
use steadfast_client::api::units::format_size;
use steadfast_client::exit::Exit;
use steadfast_codec::types::{ClusterId, LogTime, ShardId};
use steadfast_config::configured_memory_max;
use steadfast_raft::node::directory::memory_max::{read_container_limit, read_memory_max};
use steadfast_raft::node::directory::recovered::{FORMER_DIRECTORY, RecoveredDirectory, move_recovered_files};
use steadfast_state::machine::ShardStateMachine;
use steadfast_sys::clock::{Clock, SystemClock};

use super::lost_nodes::find_answering;
use super::stopped::StoppedCluster;

/// How many digits of a cluster's id the operator must type to confirm a recovery.
const CONFIRMED_DIGITS_MIN: usize = 8;

pub(crate) async fn recover(args: &RecoverCliArgs, globals: &GlobalCliOptions) -> Result<CliCommandResult, CliError> {
    let data = &args.data[0];
    let recovered = BackupOutput::Recovered { data: data.clone(), former_files: data.join(FORMER_DIRECTORY) };
    if !args.plan {
        check_owner(data)?;
        umask(Mode::from_raw_mode(0o077));
        if move_recovered_files(data).map_err(unfinished)? {
            return Ok(CliCommandResult::Backup(recovered));
        }
    }
    if data.join(FORMER_DIRECTORY).exists() {
        return Err(CliError::Refused {
            what: format!("{} has been recovered before", data.display()),
            advice: format!("start the node; to recover again, first move {FORMER_DIRECTORY} out of that directory"),
        });
    }
    let configured = configured_memory_max(args.config.clone(), read_container_limit(data))
        .map_err(|error| CliError::usage(error.to_string(), "fix that setting, then repeat the command"))?;
    let memory_bytes_max = configured.or_else(|| read_memory_max(data));
    let cluster = StoppedCluster::open(&args.data, &args.stop_before)?;
    let (mut meta, old) = (cluster.require_meta()?.clone(), cluster.first_node());
    let old_map = Arc::clone(meta.cluster_map());
    let client = globals.build_client()?;
    let answering = || find_answering(&client, &old_map, args.assume_lost);
    let mut id = [0; 16];
    getrandom::fill(&mut id).map_err(|error| unchanged(io::Error::other(error)))?;
    meta.keep_only_node(ClusterId(u128::from_be_bytes(id)), old.node).ok_or_else(|| {
        CliError::usage(
            format!("{} is of {}, which has left the cluster", data.display(), old.node),
            "name a member's directory first",
        )
    })?;
    if args.plan {
        return Ok(CliCommandResult::Backup(plan(&cluster, memory_bytes_max, answering().await)?));
    }
    check_none_answers(&answering().await)?;
    let plan = plan(&cluster, memory_bytes_max, Vec::new())?;
    print_stderr(&format!("{}\n", plan.to_table(TerminalStyle::for_stdout(true))));
    if !args.allow_eviction {
        check_room(&plan)?;
    }
    confirm(&old.cluster.to_string(), args.confirm.as_deref())?;
    // A node may have returned while the prompt waited.
    if args.confirm.is_none() {
        check_none_answers(&answering().await)?;
    }
    let has_all_shards = matches!(&plan, BackupOutput::RecoveryPlan { sources, .. } if sources.missing.is_empty());
    write_new_cluster(&cluster, meta, data, has_all_shards).map_err(unchanged)?;
    drop(cluster);
    move_recovered_files(data).map_err(unfinished)?;
    Ok(CliCommandResult::Backup(recovered))
}

fn plan(
    cluster: &StoppedCluster,
    memory_bytes_max: Option<u64>,
    answering: Vec<String>,
) -> Result<BackupOutput, CliError> {
    let map = cluster.require_meta()?.cluster_map();
    let node = cluster.first_node().node;
    let (mut memory_bytes, mut memory_bytes_before) = (0, 0);
    let sources = cluster.visit_shards(|shard, state| {
        memory_bytes += state.bytes();
        if map.current_and_pending_replicas(shard).iter().any(|replica| replica.node() == node) {
            memory_bytes_before += state.bytes();
        }
        Ok(state.key_count())
    });
    let sources = sources.map_err(unchanged)?;
    let cluster = cluster.first_node().cluster.to_string();
    Ok(BackupOutput::RecoveryPlan { cluster, sources, memory_bytes, memory_bytes_before, memory_bytes_max, answering })
}

/// Refuses a plan that gives the node more than it held, and more than its limit. A full cache is recovered as it was.
fn check_room(plan: &BackupOutput) -> Result<(), CliError> {
    if let &BackupOutput::RecoveryPlan { memory_bytes, memory_bytes_before, memory_bytes_max: Some(max), .. } = plan
        && max.max(memory_bytes_before) < memory_bytes
    {
        return Err(CliError::Refused {
            what: format!(
                "the node would get {}, and its memory_max is {}",
                format_size(memory_bytes),
                format_size(max)
            ),
            advice:
                "raise memory_limit or memory_max in the node's settings, and name that file with --config, or set \
                     STEADFAST_MEMORY_LIMIT; if its container or service has a lower limit, raise that, and start and \
                     stop the node once; or save the data with `steadfast backup --data`, and restore it to a larger \
                     cluster; or add --allow-eviction"
                    .to_owned(),
        });
    }
    Ok(())
}

fn check_none_answers(answering: &[String]) -> Result<(), CliError> {
    if answering.is_empty() {
        return Ok(());
    }
    Err(CliError::Refused {
        what: format!("a recovery would make a second cluster beside nodes that run: {}", answering.join("; ")),
        advice: "if they are a majority, just start this node, or replace it; otherwise stop them, and add their \
                 directories with --data"
            .to_owned(),
    })
}

fn write_new_cluster(
    old: &StoppedCluster,
    mut meta: ShardStateMachine,
    data: &Path,
    has_all_shards: bool,
) -> io::Result<()> {
    let directory = RecoveredDirectory::create(data)?;
    let map = Arc::clone(meta.cluster_map());
    let (mut ephemeral, now) = (Vec::new(), LogTime(SystemClock.wall_ms()));
    let mut add = |shard: ShardId, mut state: ShardStateMachine| {
        ephemeral.extend(state.sessions().ephemeral_keys());
        state.end_sessions_and_commits(&ephemeral);
        state.skip_lost_revisions(now);
        state.copy_restore_cordon(&meta);
        reset_checkpoint(&mut state, map.followed(), has_all_shards);
        let record = map.shards().get(&shard).ok_or_else(|| {
            io::Error::other(format!(
                "shard {shard} is newer than any copy of the cluster map in these directories; add the directory of \
                 another node, or save the keys with `steadfast export --data`"
            ))
        })?;
        directory.add_shard(record, state).map(|()| 0)
    };
    for lost in old.visit_shards(&mut add)?.missing {
        add(ShardId(lost.shard), ShardStateMachine::replacing(&map.shards()[&ShardId(lost.shard)]))?;
    }
    meta.end_sessions_and_commits(&[]);
    directory.add_shard(&map.shards()[&ShardId::META], meta)?;
    directory.commit(&map)
}

/// Checks that the current user owns the data directory: the node could not read files that another user has made.
fn check_owner(data: &Path) -> Result<(), CliError> {
    match data.join("lock").metadata().map(|it| it.uid()) {
        Ok(owner) if owner != geteuid().as_raw() => Err(CliError::usage(
            format!("{} belongs to another user", data.display()),
            format!("run the command as that user: sudo -u '#{owner}' steadfast cluster recover ..."),
        )),
        Ok(_) | Err(_) => Ok(()),
    }
}

fn confirm(cluster: &str, given: Option<&str>) -> Result<(), CliError> {
    let short = &cluster[..CONFIRMED_DIGITS_MIN];
    let mut typed = given.unwrap_or_default().to_owned();
    if given.is_none() && io::stdin().is_terminal() {
        print_stderr(&format!("The lost nodes must never start again. To recover, type the cluster's id, or {short}:"));
        io::stdin().read_line(&mut typed).map_err(unchanged)?;
    }
    if typed.trim().starts_with(short) && cluster.starts_with(typed.trim()) {
        return Ok(());
    }
    Err(CliError::Refused {
        what: "the recovery was not confirmed with the cluster's id".to_owned(),
        advice: format!("make sure that the lost nodes cannot return, then add --confirm {short}"),
    })
}

fn unchanged(error: io::Error) -> CliError {
    failed(error, "the node's data is unchanged")
}

fn unfinished(error: io::Error) -> CliError {
    failed(error, "the node refuses to start until the recovery is finished")
}

fn failed(error: impl std::fmt::Display, state: &str) -> CliError {
    let what = format!("the recovery failed: {error}");
    let advice = "fix the cause, then repeat the command".to_owned();
    CliError::Failed { what, state: state.to_owned(), advice, exit: Exit::Unexpected }
}
