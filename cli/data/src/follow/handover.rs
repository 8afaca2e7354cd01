//! `steadfast stream --to URL --cut-over`: a cluster and its standby change roles (decision 49).
//!
//! ```text
//!   source                               standby
//!                                        catches up                        the source takes writes
//!   holds the standby's mark
//!   gets a marker, is closed,
//!   and gets an ending checkpoint                                          neither takes writes
//!                                        takes the last mark,
//!                                        gets the same marker, is opened   the standby takes writes
//!   its checkpoint stops ending
//! ```
//!
//! A checkpoint goes when its cluster is opened. So if the source's is the same after the last mark, that mark has all
//! writes. The markers say how far a repeat finds the switch. Nothing here opens the source.

use std::time::Duration;

use bytes::Bytes;
use steadfast_backup::checkpoint::Checkpoint;
use steadfast_cli::command::{CliError, GlobalCliOptions};
use steadfast_cli::output::CliCommandResult;
use steadfast_cli::output::backup::BackupOutput;
use steadfast_client::api::units::duration_to_ms;
use steadfast_client::exit::Exit;
use steadfast_service::admin::follow::FollowRequest;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::keyspace::checkpoints::PROMOTION_CHECKPOINT;
use steadfast_sys::mutant::Mutant;
use tokio::time::Instant;

use super::replayer::{Ending, Replayer};
use super::standby::{ClusterPair, QUICK_MARK, StandbyError, apply_next_mark, apply_staged, name_standby, position_of};
use crate::environment::{random_number, say, wall_ms};
use crate::jobs::JobReporter;
use crate::load::cluster::{BatchSender, LoadError, TargetCluster};
use crate::outage::Outage;
use crate::stream::StreamFlags;

const MARKER_PREFIX: &str = "handed over to ";
/// The source is closed once a mark has been quick, or so many have been taken.
const CATCH_UP_MARKS_MAX: usize = 10;
/// After so many slow copies of whole shards, the last mark would be one too.
const SLOW_COPIES_MAX: usize = 2;
/// How often the standby may catch up, only for the source to have dropped its mark by then.
const HOLD_ATTEMPTS_MAX: usize = 3;
/// A running stream brings a mark at least every 30 s.
const MARK_WAIT_MAX: Duration = Duration::from_secs(40);

struct Handover {
    pair: ClusterPair,
    source: TargetCluster,
    standby: TargetCluster,
}

/// Returns the id of the cluster that a checkpoint of promotions names, if a handover has written it.
pub(super) fn successor_in(marker: &[u8]) -> Option<&str> {
    str::from_utf8(marker).ok()?.strip_prefix(MARKER_PREFIX)?.split(' ').next()
}

pub(crate) async fn cut_over(flags: &StreamFlags, globals: &GlobalCliOptions) -> Result<CliCommandResult, CliError> {
    let pair = ClusterPair::connect(flags, globals).await?;
    let [source, standby] = [&pair.source, &pair.standby].map(|client| TargetCluster::new(client.clone()));
    let handover = Handover { pair, source, standby };
    let paused = Box::pin(handover.run(globals.quiet)).await?;
    let ClusterPair { source_id, standby_id, .. } = handover.pair;
    let paused_ms = paused.map(duration_to_ms);
    Ok(CliCommandResult::Backup(BackupOutput::Switched { from: source_id, to: standby_id, paused_ms }))
}

impl Handover {
    /// Returns for how long neither cluster has taken writes, unless an earlier command has begun that.
    async fn run(&self, quiet: bool) -> Result<Option<Duration>, CliError> {
        let ClusterPair { source_id, standby_id, .. } = &self.pair;
        self.standby.check_release().await.map_err(|error| name_standby(&error))?;
        let of_standby = self.standby.checkpoint().await.map_err(|error| name_standby(&error))?;
        let unasked = |error| refusal(format!("a cluster cannot be asked: {error}"), "repeat the command");
        self.source.check_release().await?;
        let (of_source, marker) = self.read_source().await.map_err(unasked)?;
        // Of two cut-overs to different standbys, one may have left the marker, and the other the checkpoint.
        let has_begun = successor_in(&marker)
            .is_some_and(|it| of_source.as_ref().map_or(it == standby_id, |held| held.is_standby_of(standby_id)));
        match (of_source, of_standby) {
            (None, Some(seen)) if seen.is_standby_of(source_id) => {
                // A source that is closed and has no checkpoint gives no marks.
                let is_closed = has_begun && self.pair.source.warnings().await?.iter().any(|it| it.code == "following");
                if !is_closed {
                    self.hold_latest_mark(seen, quiet).await?;
                }
                let closed_at = Instant::now();
                let earlier = is_closed.then_some(marker);
                let (held, marker) = self.close_source(earlier).await.map_err(|error| interrupted(&error))?;
                self.open_standby(&held, marker).await?;
                let paused = closed_at.elapsed();
                self.finish(&held).await.map(|()| (!is_closed).then_some(paused))
            }
            (Some(held), Some(seen)) if has_begun && held.is_ending && seen.is_standby_of(source_id) => {
                self.source.ask(&FollowRequest::HandOver(marker.clone())).await.map_err(|error| interrupted(&error))?;
                self.open_standby(&held, marker).await?;
                self.finish(&held).await.map(|()| None)
            }
            (Some(held), None) if has_begun => {
                if marker != self.standby.read_checkpoint(PROMOTION_CHECKPOINT).await.map_err(unasked)?.stored {
                    return Err(refusal(
                        "the standby has been promoted before it had the last mark; the source is closed, and may have writes that it lacks".to_owned(),
                        "save them with `steadfast backup` at the source; a stream to it with --from-start then makes it the standby",
                    ));
                }
                // The standby's opening may have been cut off before all shards had heard of it.
                let repeat = FollowRequest::EndAt { checkpoint: Bytes::new(), revision: Default::default() };
                self.standby.ask(&repeat).await.map_err(|error| interrupted(&error))?;
                self.finish(&held).await.map(|()| None)
            }
            (Some(held), _) => Err(refusal(
                format!("the cluster of --endpoint follows {}, and takes no writes", held.source),
                "name the cluster that takes writes with --endpoint, and its standby with --to",
            )),
            (None, _) => Err(refusal(
                "the cluster of --to is no standby of the one of --endpoint".to_owned(),
                "check both; the same command without --cut-over makes a standby of an empty cluster",
            )),
        }
    }

    async fn read_source(&self) -> Result<(Option<Checkpoint>, Bytes), LoadError> {
        Ok((self.source.checkpoint().await?, self.source.read_checkpoint(PROMOTION_CHECKPOINT).await?.stored))
    }

    /// Lets the standby catch up, and has the source keep its mark, so that the last file has only changes.
    async fn hold_latest_mark(&self, mut seen: Checkpoint, quiet: bool) -> Result<(), CliError> {
        for attempt in 0..HOLD_ATTEMPTS_MAX {
            Box::pin(self.catch_up(seen, quiet || 0 < attempt)).await?;
            let latest = self.standby.checkpoint().await?.filter(|it| it.is_standby_of(&self.pair.source_id));
            seen = latest.ok_or(LoadError::Superseded)?;
            let Some(mark) = position_of(&seen).mark else { continue };
            if self.source.ask(&FollowRequest::HoldMark(mark)).await? == RedisReply::Integer(1) {
                return Ok(());
            }
        }
        Err(marks_are_dropped())
    }

    /// Brings the standby so near that the last mark is quick.
    async fn catch_up(&self, seen: Checkpoint, quiet: bool) -> Result<(), CliError> {
        if !quiet {
            say("waiting for the standby to catch up");
        }
        if !seen.is_ending && self.standby.has_live_replicator(&seen).await? {
            return self.wait_for_changes(seen).await;
        }
        let position = seen.position.clone();
        let mut replayer = Replayer::attach(self.standby.clone(), Some(&seen), &seen.source, position, false).await?;
        replayer.cluster = self.standby.clone();
        apply_staged(&mut replayer).await?;
        let mut slow_copies = 0;
        for _ in 0..CATCH_UP_MARKS_MAX {
            let started = Instant::now();
            self.apply_mark(&mut replayer).await?;
            slow_copies += usize::from(replayer.note.is_slow_copy);
            if started.elapsed() < QUICK_MARK || slow_copies == SLOW_COPIES_MAX {
                break;
            }
        }
        if replayer.note.is_slow_copy { Err(marks_are_dropped()) } else { Ok(()) }
    }

    /// Waits until the running stream brings a mark that is no slow copy, and so shows that the source keeps its marks.
    async fn wait_for_changes(&self, mut seen: Checkpoint) -> Result<(), CliError> {
        let behind = || {
            refusal(
                "the standby's stream brings no new mark".to_owned(),
                "read its log, or let its copy of all keys finish",
            )
        };
        for _ in 0..SLOW_COPIES_MAX {
            seen = self.standby.wait_for_mark(&seen, MARK_WAIT_MAX).await?.ok_or_else(behind)?;
            if !self.standby.note_of(&seen).await?.is_slow_copy {
                return Ok(());
            }
        }
        Err(marks_are_dropped())
    }

    async fn apply_mark(&self, replayer: &mut Replayer) -> Result<(), StandbyError> {
        let job = JobReporter::of_standby(&self.pair.source, &self.pair.standby_id);
        let mut outage = Outage::default();
        loop {
            // The reports keep the mark of a long copy.
            let applied = job.during(Box::pin(apply_next_mark(&self.pair.source, replayer)), async || true).await;
            match applied {
                Err(StandbyError::Source(error))
                    if error.is_transient() && outage.pause(&error).await < MARK_WAIT_MAX => {}
                applied => return applied.map(drop),
            }
        }
    }

    /// Returns the source's checkpoint and its marker, which is the `earlier` one if that has closed it already.
    async fn close_source(&self, earlier: Option<Bytes>) -> Result<(Checkpoint, Bytes), LoadError> {
        let is_closed = earlier.is_some();
        let marker = earlier
            .unwrap_or_else(|| format!("{MARKER_PREFIX}{} {:016x}", self.pair.standby_id, random_number()).into());
        if !is_closed {
            self.source.overwrite(BatchSender::Ordinary, PROMOTION_CHECKPOINT, marker.clone()).await?;
        }
        self.source.ask(&FollowRequest::HandOver(marker.clone())).await?;
        let first = Checkpoint { is_ending: true, ..Checkpoint::of_standby(&self.pair.standby_id, Some(wall_ms())) };
        Ok((Replayer::take(self.source.clone(), None, first, Vec::new()).await?.checkpoint, marker))
    }

    async fn open_standby(&self, held: &Checkpoint, marker: Bytes) -> Result<(), CliError> {
        let check = |seen: Option<&Checkpoint>| match seen {
            Some(seen) if seen.is_standby_of(&self.pair.source_id) => Ok(()),
            Some(_) | None => Err(LoadError::Superseded.into()),
        };
        let open = async {
            let mut replayer = self.standby.take_to_end(Ending::Handover, check).await?.ok_or(LoadError::Superseded)?;
            apply_staged(&mut replayer).await?;
            if !Mutant::SwitchSkipsLastMark.is_enabled() {
                self.apply_mark(&mut replayer).await?;
            }
            if self.source.checkpoint().await?.as_ref() != Some(held) {
                return Err(LoadError::Superseded.into());
            }
            replayer.commit(vec![RedisCall::set_checkpoint(PROMOTION_CHECKPOINT, marker, None)], |_| {}).await?;
            Ok::<_, StandbyError>(replayer.end().await?)
        };
        open.await.map_err(|error| interrupted(&error))
    }

    /// Makes the source an ordinary standby, which the other cluster watches.
    async fn finish(&self, held: &Checkpoint) -> Result<(), CliError> {
        let unfinished = |why: &dyn std::fmt::Display| CliError::Failed {
            what: format!("the cut-over was interrupted at its end: {why}"),
            state: "the standby has all data and takes writes; the source is closed, and not yet its standby"
                .to_owned(),
            advice: "point the clients at the standby, and repeat the command".to_owned(),
            exit: Exit::OutcomeUnknown,
        };
        if held.is_ending {
            let next = Checkpoint { is_ending: false, ..held.clone() };
            Replayer::take(self.source.clone(), Some(held), next, Vec::new())
                .await
                .map_err(|error| unfinished(&error))?;
        }
        let ClusterPair { source, source_id, standby, standby_id } = &self.pair;
        let watched = JobReporter::of_standby(standby, source_id).report(held.as_of_ms.unwrap_or_else(wall_ms)).await;
        let retired = JobReporter::of_standby(source, standby_id).retire().await;
        if let Err(error) = watched.and(retired) {
            say(&format!("warning: `steadfast job list` may still show the former roles: {error}"));
        }
        Ok(())
    }
}

fn refusal(what: String, advice: &str) -> CliError {
    CliError::Refused { what, advice: advice.to_owned() }
}

fn marks_are_dropped() -> CliError {
    refusal(
        "the source keeps dropping its marks, so the switch would copy all keys while neither cluster takes writes"
            .to_owned(),
        "give its nodes more memory_limit, or lessen its writes, and repeat the command; or stop the writers, let the \
         standby catch up, and run `steadfast cluster promote` there",
    )
}

fn interrupted(why: &dyn std::fmt::Display) -> CliError {
    CliError::Failed {
        what: format!("the cut-over was interrupted: {why}"),
        state: "the source keeps all writes, and both clusters may refuse more".to_owned(),
        advice: "repeat the command; if one cluster is gone, `steadfast cluster promote --force` opens the other"
            .to_owned(),
        exit: Exit::OutcomeUnknown,
    }
}
