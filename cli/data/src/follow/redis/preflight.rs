//! What is checked of a master before it is asked for its stream, without making it fork.

use std::io;

use steadfast_backup::checkpoint::MasterPosition;
use steadfast_cli::command::redis_source::{RedisSourceConnection, RedisUrl, SourceReply};
use steadfast_client::api::units::{format_ms, format_size};

use super::error::FollowError;
use super::source::{Info, Master, ask, connect};
use crate::environment::wall_ms;

/// With less than this, a busy source forgets its changes while a replicator restarts.
const BACKLOG_BYTES_MIN: u64 = 16 << 20;
const ADVISED_BACKLOG_BYTES: u64 = 256 << 20;
const SMALL_BACKLOG_DIVISOR: u64 = 20;
const SAME_CLOCK_MS_MAX: u64 = 2_000;

/// Refuses a master that takes no replica of this user, or has no room for one. Returns what else should be known.
pub(super) fn check_master(url: &RedisUrl, warns_of_backlog: bool) -> Result<Vec<String>, FollowError> {
    let look = |mut connection| {
        let info = Info::ask(&mut connection, "default")?;
        let clock_warning = clock_warning(url, &info);
        probe_psync(&mut connection, &info).map(|()| (info, clock_warning))
    };
    let (info, clock_warning) = match connect(url).and_then(look) {
        Ok(seen) => seen,
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            return Err(FollowError::Forbidden { master: url.name.clone(), said: error.to_string() });
        }
        // The link waits for a master that is away, and says so.
        Err(_) => return Ok(Vec::new()),
    };
    let backlog_bytes = info.number("repl_backlog_size").unwrap_or(0);
    let free_bytes = info.free_bytes().unwrap_or(u64::MAX);
    // The first replica makes Redis keep a backlog, which counts against `maxmemory`.
    if info.number("repl_backlog_active") == Some(0) && free_bytes < backlog_bytes {
        // A cache that is always full would fill any room that is made for it.
        if Some(0) < info.number("evicted_keys")
            && Some(SMALL_BACKLOG_DIVISOR * backlog_bytes) <= info.number("maxmemory")
        {
            let warning = format!(
                "warning: {} is full, and its backlog for a replica will displace {} of keys",
                url.name,
                format_size(backlog_bytes)
            );
            return Ok(clock_warning.into_iter().chain([warning]).collect());
        }
        let maxmemory = info.number("used_memory").unwrap_or(0) + 2 * backlog_bytes + BACKLOG_BYTES_MIN;
        return Err(FollowError::NoRoomForBacklog { master: url.name.clone(), backlog_bytes, maxmemory });
    }
    let advised_bytes = ADVISED_BACKLOG_BYTES.min(free_bytes / 2);
    let backlog_warning = (warns_of_backlog && backlog_bytes < BACKLOG_BYTES_MIN.min(advised_bytes / 2)).then(|| {
        format!(
            "warning: {} keeps only {} of changes for a replicator that restarts; `CONFIG SET repl-backlog-size {}mb` there keeps more",
            url.name,
            format_size(backlog_bytes),
            advised_bytes.div_ceil(1 << 20)
        )
    });
    Ok(clock_warning.into_iter().chain(backlog_warning).collect())
}

/// Whether a master that answers could only go on from `position` with a new copy.
pub(super) fn needs_new_copy(master: &Master, position: &MasterPosition) -> bool {
    let info = connect(&master.url).and_then(|mut connection| Info::ask(&mut connection, "default"));
    position
        .stream
        .as_ref()
        .zip(info.ok())
        .is_some_and(|(at, info)| info.cannot_continue(&at.replication_id, at.offset))
}

/// Whether a master that answers shares no history with those that the cluster has followed.
pub(super) fn is_stranger(master: &Master, followed: &[MasterPosition]) -> bool {
    let info = connect(&master.url).and_then(|mut connection| Info::ask(&mut connection, "replication"));
    let is_other = |info: &Info, it: &MasterPosition| {
        it.stream.as_ref().is_some_and(|at| !info.has_history(&at.replication_id, 0))
    };
    info.is_ok_and(|info| followed.iter().all(|it| is_other(&info, it)))
}

fn clock_warning(url: &RedisUrl, info: &Info) -> Option<String> {
    let (theirs_ms, ours_ms) = (info.number("server_time_usec")? / 1_000, wall_ms());
    let off_ms = Some(theirs_ms.abs_diff(ours_ms)).filter(|ms| SAME_CLOCK_MS_MAX < *ms)?;
    let (side, effect) = if theirs_ms < ours_ms { ("behind", "earlier") } else { ("ahead of", "later") };
    let off = format_ms((off_ms + 500) / 1_000 * 1_000);
    Some(format!(
        "warning: the clock of {} is {off} {side} this machine's, so keys may expire that much {effect} in the cluster",
        url.name
    ))
}

fn probe_psync(connection: &mut RedisSourceConnection, info: &Info) -> io::Result<()> {
    ask(connection, &["REPLCONF", "capa", "psync2"])?;
    // Since 7.0, Redis objects to an offset that is no number. Before, it would fork, so the command is only queued.
    if info.version() < [7, 0, 0] && ask(connection, &["MULTI"]).is_err() {
        return Ok(());
    }
    if let SourceReply::Error(said) = connection.ask(&[b"PSYNC", b"?", b"none"])?
        && (said.starts_with("NOPERM") || said.starts_with("ERR unknown"))
    {
        return Err(super::source::refusal("PSYNC", &said));
    }
    Ok(())
}
