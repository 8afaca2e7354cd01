//! Applies a source's changes to a cluster exactly once.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use steadfast_backup::checkpoint::{Checkpoint, Position, ReplicatorNote, VERSION};
use steadfast_cli::command::CliError;
use steadfast_client::api::problem::code;
use steadfast_client::exit::Exit;
use steadfast_codec::types::{LogTime, Revision};
use steadfast_service::admin::follow::FollowRequest;
use steadfast_service::admin::restore::ClusterSettings;
use steadfast_state::entry::call::RedisCall;
use steadfast_state::entry::meta::FollowProgress;
use steadfast_state::keyspace::checkpoints::{MAIN_CHECKPOINT, NOTE_CHECKPOINT, PROMOTION_CHECKPOINT};
use tokio::time::{Instant, sleep, timeout};

use crate::environment::{random_number, wall_ms};
use crate::load::cluster::{BatchSender, HeldCheckpoint, LoadError, TargetCluster, old_release_error};

/// The longest that a replicator goes without writing a checkpoint.
pub(super) const BEAT_INTERVAL: Duration = Duration::from_millis(250);
/// A replicator that has written none for so long is taken for dead. If it is not, its next one fails.
const SILENCE: Duration = Duration::from_millis(1_500);
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// The checkpoint of promotions, while a standby waits for the last mark of a handover.
pub(super) const TAKING_OVER: &str = "taking over";

/// How a following ends.
#[derive(Clone, Copy, Debug)]
pub(super) enum Ending {
    /// From a Redis.
    CutOver,
    Promotion,
    Handover,
}

/// The right to write the next checkpoint.
#[derive(Debug)]
pub(super) struct Replayer {
    pub(super) cluster: TargetCluster,
    pub(super) checkpoint: Checkpoint,
    pub(super) note: ReplicatorNote,
    held: HeldCheckpoint,
    reported: Option<(Instant, bool)>,
}

impl From<LoadError> for CliError {
    fn from(error: LoadError) -> Self {
        let (advice, exit) = match &error {
            LoadError::Cluster(error) if error.has_code(code::RESTORE_REFUSED) => {
                let said = error.to_string();
                let what = format!(
                    "the cluster that is to follow cannot begin: {}",
                    said.split_once(": ").map_or(&*said, |it| it.1)
                );
                let way_out = if said.contains("not empty") {
                    "If its keys are only from trying it out, `steadfast list` shows them, and `steadfast del KEY` deletes \
                     one. Otherwise follow into a new cluster"
                } else {
                    "Otherwise follow into a new cluster; one that was promoted and has no keys takes --from-start once"
                };
                let advice = format!(
                    "that cluster keeps its data and takes writes, and its source may too. Check the direction: `stream` \
                     fills --to, and `follow` fills --endpoint. If the cluster was promoted or cut over to, disable this \
                     command's service. {way_out}"
                );
                return Self::Refused { what, advice };
            }
            LoadError::Cluster(error) if error.has_code(code::TOO_LARGE) => (
                "a transaction or script of the source wrote that much: raise request_bytes_max, and repeat the command",
                error.exit(),
            ),
            LoadError::Cluster(error) if error.has_code(code::MEMORY_FULL) => (
                "give the nodes more memory_max, or add nodes; then repeat the command, which goes on from there",
                error.exit(),
            ),
            LoadError::Cluster(error) if [Exit::NotAuthorised, Exit::Unavailable].contains(&error.exit()) => {
                ("check --endpoint, and that --token-file is an administrator's; then repeat the command", error.exit())
            }
            LoadError::Cluster(error) => {
                ("fix the cause, then repeat the command, which goes on from there", error.exit())
            }
            LoadError::OldRelease => return old_release_error(),
            LoadError::Refused(_) | LoadError::Unreadable(_) => {
                ("use the cluster's own release of this command", Exit::Unexpected)
            }
            LoadError::TooSlow { .. } => (
                "a transaction or script of the source wrote that much: have it write less at once, and copy anew with --from-start",
                Exit::Unavailable,
            ),
            LoadError::Superseded | LoadError::Ended => {
                ("`steadfast cluster status` shows what the cluster does now", Exit::Refused)
            }
        };
        let state = "the cluster keeps what was copied, each change once, and takes no writes while it follows; the source is unchanged".to_owned();
        Self::Failed { what: error.to_string(), state, advice: advice.to_owned(), exit }
    }
}

impl TargetCluster {
    /// Returns the checkpoint. `None`: the cluster follows nothing, or has only just begun to.
    pub(super) async fn checkpoint(&self) -> Result<Option<Checkpoint>, LoadError> {
        Checkpoint::decode(&self.read_checkpoint(MAIN_CHECKPOINT).await?.stored).map_err(LoadError::Unreadable)
    }

    /// Whether another replicator advances the checkpoint, which it has just been seen to be.
    pub(super) async fn has_live_replicator(&self, seen: &Checkpoint) -> Result<bool, LoadError> {
        let age = Duration::from_millis(wall_ms().abs_diff(seen.written_at_ms));
        let until = Instant::now() + SILENCE.saturating_sub(age);
        loop {
            sleep(BEAT_INTERVAL).await;
            if self.checkpoint().await?.as_ref() != Some(seen) {
                return Ok(true);
            }
            if until <= Instant::now() {
                return Ok(false);
            }
        }
    }

    /// Takes the checkpoint from whoever has it, so that nothing more is replayed, provided that `check` accepts it.
    /// `None`: there is no checkpoint.
    pub(super) async fn take_to_end(
        &self,
        ending: Ending,
        check: impl Fn(Option<&Checkpoint>) -> Result<(), CliError>,
    ) -> Result<Option<Replayer>, CliError> {
        loop {
            let seen = self.checkpoint().await?;
            check(seen.as_ref())?;
            let Some(seen) = seen else { return Ok(None) };
            let marker = match ending {
                Ending::CutOver => Bytes::new(),
                Ending::Promotion => seen.source.clone().into(),
                Ending::Handover => TAKING_OVER.into(),
            };
            let note = RedisCall::set_checkpoint(PROMOTION_CHECKPOINT, marker, None);
            match Replayer::take(self.clone(), Some(&seen), Checkpoint { is_ending: true, ..seen.clone() }, vec![note])
                .await
            {
                Err(LoadError::Superseded | LoadError::Ended) => {}
                taken => return Ok(Some(taken?)),
            }
        }
    }

    /// Lets a cluster that was promoted follow again, provided that it has been emptied.
    pub(super) async fn forget_promotion(&self) -> Result<(), LoadError> {
        let mut record = self.read_checkpoint(PROMOTION_CHECKPOINT).await?;
        if record.stored.is_empty() || self.count_keys().await?.iter().any(|count| 0 < *count) {
            return Ok(());
        }
        self.commit(BatchSender::Ordinary, &mut record, Bytes::new(), Vec::new()).await
    }

    /// Returns what the holder of `checkpoint` has to tell. A replicator of an earlier release tells nothing.
    pub(super) async fn note_of(&self, checkpoint: &Checkpoint) -> Result<ReplicatorNote, LoadError> {
        let note = serde_json::from_slice(&self.read_checkpoint(NOTE_CHECKPOINT).await?.stored).ok();
        Ok(note.filter(|it: &ReplicatorNote| it.holder == checkpoint.holder).unwrap_or_default())
    }

    /// Waits for the stream that has written `seen` to bring the standby to a later mark. `None`: it has not in time.
    pub(super) async fn wait_for_mark(
        &self,
        seen: &Checkpoint,
        time: Duration,
    ) -> Result<Option<Checkpoint>, LoadError> {
        let until = Instant::now() + time;
        while Instant::now() < until {
            sleep(BEAT_INTERVAL / 5).await;
            match self.checkpoint().await? {
                Some(now) if now.is_ending => break,
                Some(now) if now.as_of_ms.is_some() && now.as_of_ms != seen.as_of_ms => return Ok(Some(now)),
                Some(_) => {}
                None => break,
            }
        }
        Ok(None)
    }

    /// Opens the cluster to clients.
    pub(super) async fn end(&self, source_revision: u64) -> Result<(), LoadError> {
        self.ask(&FollowRequest::End(Revision(source_revision))).await.map(drop)
    }
}

impl Replayer {
    /// Begins to follow, or takes over from a replicator that has ended. `seen` is the cluster's checkpoint. With
    /// `overrides_end`, it also takes over from a promotion or a cut-over that has not opened the cluster.
    pub(super) async fn attach(
        cluster: TargetCluster,
        seen: Option<&Checkpoint>,
        source: &str,
        position: Position,
        overrides_end: bool,
    ) -> Result<Self, CliError> {
        if let Some(seen) = seen {
            let refuse = |what, advice: &str| Err(CliError::Refused { what, advice: advice.to_owned() });
            if seen.is_ending && !overrides_end {
                return refuse(
                    format!("the cluster has begun to end its following of {}, and takes no writes yet", seen.source),
                    "repeat the cut-over or the promotion that was interrupted; to go on following instead, add --from-start",
                );
            }
            if cluster.has_live_replicator(seen).await? {
                return refuse(
                    format!("another replicator is copying {} into this cluster", seen.source),
                    "leave it running, or stop it first",
                );
            }
        }
        if seen.is_none() {
            cluster.ask(&FollowRequest::Begin).await?;
        }
        // The copy is whole only as far as it is continued.
        let continued = seen.filter(|it| it.position == position && it.as_of_ms.is_some());
        let (as_of_ms, source) = continued.map_or((None, source), |it| (it.as_of_ms, &it.source));
        let (source, sequence) = (source.to_owned(), seen.map_or(0, |it| it.sequence));
        let first = Checkpoint {
            version: VERSION,
            holder: 0,
            sequence,
            written_at_ms: 0,
            source,
            is_ending: false,
            as_of_ms,
            position,
        };
        // A replicator that has begun outlasts any outage.
        Ok(Self::take(cluster.with_patience(None), seen, first, Vec::new()).await?)
    }

    pub(super) async fn take(
        cluster: TargetCluster,
        seen: Option<&Checkpoint>,
        first: Checkpoint,
        calls: Vec<RedisCall>,
    ) -> Result<Self, LoadError> {
        let checkpoint = Checkpoint { holder: random_number(), ..first };
        let held = HeldCheckpoint { number: MAIN_CHECKPOINT, stored: seen.map(Checkpoint::encode).unwrap_or_default() };
        let mut replayer = Self { cluster, checkpoint, note: ReplicatorNote::default(), held, reported: None };
        replayer.commit(calls, |_| {}).await.map(|()| replayer)
    }

    pub(super) async fn replace_settings(&self, settings: ClusterSettings) -> Result<(), LoadError> {
        let request = FollowRequest::SettingsAt { checkpoint: self.held.stored.clone(), settings };
        self.cluster.ask(&request).await.map(drop)
    }

    pub(super) async fn leave_note(&mut self, note: ReplicatorNote) -> Result<(), LoadError> {
        self.note = ReplicatorNote { holder: self.checkpoint.holder, ..note };
        let note = serde_json::to_vec(&self.note).expect("numbers become JSON");
        self.commit(vec![RedisCall::set_checkpoint(NOTE_CHECKPOINT, note.into(), None)], |_| {}).await
    }

    /// Opens the cluster to clients, unless another command has taken the checkpoint since.
    pub(super) async fn end(&self) -> Result<(), LoadError> {
        let revision = if let Position::Standby(it) = &self.checkpoint.position { it.revision } else { 0 };
        let request = FollowRequest::EndAt { checkpoint: self.held.stored.clone(), revision: Revision(revision) };
        match self.cluster.ask(&request).await {
            // An earlier copy of the request may have opened it meanwhile.
            Err(LoadError::Ended) if self.cluster.checkpoint().await?.is_some() => Err(LoadError::Superseded),
            Err(LoadError::Ended) => self.cluster.ask(&request).await.map(drop),
            answered => answered.map(drop),
        }
    }

    /// Applies `calls` together with the checkpoint that `advance` makes of the last one.
    pub(super) async fn commit(
        &mut self,
        calls: Vec<RedisCall>,
        advance: impl FnOnce(&mut Checkpoint),
    ) -> Result<(), LoadError> {
        // A batch that fails uses its number up, too: a copy of it may yet arrive.
        self.checkpoint.sequence += 1;
        let mut next = Checkpoint { written_at_ms: wall_ms(), ..self.checkpoint.clone() };
        advance(&mut next);
        match self.cluster.commit(BatchSender::Replicator, &mut self.held, next.encode(), calls).await {
            Err(LoadError::Superseded) if self.cluster.checkpoint().await?.is_none_or(|it| it.is_ending) => {
                return Err(LoadError::Ended);
            }
            committed => committed?,
        }
        self.checkpoint = next;
        self.report_if_due().await
    }

    /// Shows that the replicator lives, until `work` has ended.
    pub(super) async fn beat_during<T>(&mut self, work: impl Future<Output = T>) -> Result<T, LoadError> {
        // A commit must not be dropped halfway, so `work` waits for it.
        let mut work = pin!(work);
        loop {
            match timeout(BEAT_INTERVAL, &mut work).await {
                Ok(done) => return Ok(done),
                Err(_elapsed) => self.commit(Vec::new(), |_| {}).await?,
            }
        }
    }

    async fn report_if_due(&mut self) -> Result<(), LoadError> {
        let is_whole = self.checkpoint.as_of_ms.is_some();
        if self.reported.is_some_and(|(at, was_whole)| at.elapsed() < REPORT_INTERVAL && was_whole == is_whole) {
            return Ok(());
        }
        self.report().await
    }

    /// Has the cluster's status and metrics show how far the copy has come.
    pub(super) async fn report(&mut self) -> Result<(), LoadError> {
        let source = self.checkpoint.source.chars().filter(|it| !it.is_control()).take(200).collect();
        self.reported = Some((Instant::now(), self.checkpoint.as_of_ms.is_some()));
        let progress = FollowProgress { source, as_of: self.checkpoint.as_of_ms.map(LogTime) };
        self.cluster.ask(&FollowRequest::Report(progress)).await.map(drop)
    }
}
