//! One run of following: a link and a batcher for each master, and one replay for all.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use steadfast_backup::checkpoint::{Checkpoint, MasterPosition, Position, ReplicatorNote, StreamPosition};
use steadfast_cli::command::redis_source::SourceReply;
use steadfast_cli::output::escape::escape_line;
use steadfast_client::api::units::format_size;
use steadfast_service::admin::follow::FollowRequest;
use steadfast_state::entry::call::RedisCall;
use steadfast_state::entry::library::FunctionLibraries;
use steadfast_sys::runtime::spawn_blocking;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::batches::{Batch, Batcher, StreamPlace};
use super::error::FollowError;
use super::link::{Link, SharedLink};
use super::source::{RedisSource, connect};
use crate::environment::{say, wall_ms};
use crate::follow::replayer::{BEAT_INTERVAL, Replayer};
use crate::load::cluster::{LoadError, TargetCluster};
use crate::outage::Outage;

/// How often the lag is printed: at first, and once the cluster is current.
const PROGRESS_INTERVALS: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(30)];
const CURRENT_LAG_MS_MAX: u64 = 1_000;

type BatchChannel = (mpsc::Sender<Result<Batch, FollowError>>, mpsc::Receiver<Result<Batch, FollowError>>);

/// The threads that read the masters. Dropping it ends them.
pub(super) struct FollowSession {
    /// `None`: the source is a recording, which has no functions.
    source: Option<RedisSource>,
    links: Vec<Arc<SharedLink>>,
    batches: mpsc::Receiver<Result<Batch, FollowError>>,
    /// Keeps the channel open after all batchers have ended.
    _sender: mpsc::Sender<Result<Batch, FollowError>>,
    replayed_bytes: u64,
    /// Since when the cluster has had a whole copy.
    pub(super) whole_since: Option<Instant>,
}

impl Drop for FollowSession {
    fn drop(&mut self) {
        self.links.iter().for_each(|link| link.is_stopped.store(true, Relaxed));
    }
}

impl FollowSession {
    pub(super) fn start(source: &RedisSource, masters: &[MasterPosition]) -> Self {
        let (sender, batches) = mpsc::channel(1);
        let start = |(index, master): (usize, &MasterPosition)| {
            let (link, shared) = Link::new(source.clone(), (index, master.slots.clone()), master.stream.as_ref());
            let mut batcher = Some(Batcher::new(index, master.slots.clone(), sender.clone()));
            let spooled = Arc::clone(&shared);
            let mut start_batcher = move |rdb, place| {
                let spooled = Arc::clone(&spooled);
                batcher.take().map(|it| std::thread::spawn(move || it.run(rdb, place, &spooled.spool)))
            };
            master.stream.iter().for_each(|from| drop(start_batcher(None, (from.offset, from.database))));
            std::thread::spawn(move || link.run(|(rdb, offset)| drop(start_batcher(Some(rdb), (offset, 0)))));
            shared
        };
        let links = masters.iter().enumerate().map(start).collect();
        Self::of_links(Some(source.clone()), links, (sender, batches))
    }

    pub(super) fn of_links(
        source: Option<RedisSource>,
        links: Vec<Arc<SharedLink>>,
        (sender, batches): BatchChannel,
    ) -> Self {
        Self { source, links, batches, _sender: sender, replayed_bytes: 0, whole_since: None }
    }

    pub(super) async fn replay(&mut self, replayer: &mut Replayer, quiet: bool) -> Result<Infallible, FollowError> {
        let (mut shown_at, mut was_current) = (Instant::now(), false);
        loop {
            let next = timeout(BEAT_INTERVAL, self.batches.recv()).await.ok().flatten();
            let is_source_gone = next.is_none() && self.links.iter().all(|link| link.is_at_end());
            if is_source_gone != replayer.note.is_source_gone {
                replayer.leave_note(ReplicatorNote { is_source_gone, ..ReplicatorNote::default() }).await?;
            }
            match next {
                Some(batch) => self.replay_batch(replayer, batch?).await?,
                None => replayer.commit(Vec::new(), |checkpoint| self.update_time(checkpoint)).await?,
            }
            // What a failed link has received is applied first, since the source may have lost it. Both threads have
            // ended then.
            let has_failed = |link: &&Arc<SharedLink>| Arc::strong_count(link) == 1 && self.batches.is_empty();
            if let Some(error) = self.links.iter().filter(has_failed).find_map(|link| link.failure.lock().take()) {
                return Err(error);
            }
            let lag_ms = replayer.checkpoint.as_of_ms.map(|at_ms| wall_ms().saturating_sub(at_ms));
            self.whole_since = lag_ms.map(|_| self.whole_since.unwrap_or_else(Instant::now));
            let is_current = lag_ms.is_some_and(|ms| ms <= CURRENT_LAG_MS_MAX);
            if !quiet
                && (PROGRESS_INTERVALS[usize::from(is_current)] <= shown_at.elapsed() || is_current && !was_current)
            {
                let size = format_size(self.replayed_bytes);
                say(&lag_ms.map_or_else(
                    || format!("copying the keys: {size} so far"),
                    |ms| format!("following: {ms} ms behind; {size} copied"),
                ));
                (shown_at, was_current) = (Instant::now(), was_current || is_current);
            }
        }
    }

    async fn replay_batch(&mut self, replayer: &mut Replayer, batch: Batch) -> Result<(), FollowError> {
        if batch.changes_functions {
            self.copy_functions(replayer).await?;
        }
        self.replayed_bytes += batch.calls.iter().map(|call| call.encoded_bytes() as u64).sum::<u64>();
        let place = batch.ends.last().and_then(|(_, place)| *place);
        match self.commit(replayer, batch.master, batch.calls.clone(), place).await {
            Err(LoadError::Refused(_)) => {}
            committed => return Ok(committed?),
        }
        // One change after the other, to find the one that is refused.
        let mut start = 0;
        for (end, place) in batch.ends {
            let calls = &batch.calls[std::mem::replace(&mut start, end)..end];
            match self.commit(replayer, batch.master, calls.to_vec(), place).await {
                Err(LoadError::Refused(why)) => {
                    return Err(FollowError::Refused { what: describe(calls), why: why.to_string() });
                }
                committed => committed?,
            }
        }
        Ok(())
    }

    async fn commit(
        &self,
        replayer: &mut Replayer,
        master: usize,
        calls: Vec<RedisCall>,
        place: Option<StreamPlace>,
    ) -> Result<(), LoadError> {
        let link = &self.links[master];
        let advance = |checkpoint: &mut Checkpoint| {
            if let Position::Redis(masters) = &mut checkpoint.position {
                let replication_id = link.replication_id.lock().clone();
                masters[master].stream =
                    place.map(|(offset, database)| StreamPosition { replication_id, offset, database });
            }
            self.update_time(checkpoint);
        };
        replayer.commit(calls, advance).await?;
        place.inspect(|(offset, _)| link.committed_offset.store(*offset, Relaxed));
        Ok(())
    }

    fn update_time(&self, checkpoint: &mut Checkpoint) {
        let Position::Redis(masters) = &checkpoint.position else { return };
        // `None` is the least, and so wins.
        let reached = |(master, link): (&MasterPosition, &Arc<SharedLink>)| {
            link.time_reached(master.stream.as_ref()?.offset).max(checkpoint.as_of_ms)
        };
        checkpoint.as_of_ms = masters.iter().zip(&self.links).map(reached).min().flatten();
    }

    /// Gives the cluster the libraries that the source has now.
    async fn copy_functions(&self, replayer: &mut Replayer) -> Result<(), FollowError> {
        let mut outage = Outage::default();
        let reply = loop {
            let Some(mut source) = self.source.clone() else { return Ok(()) };
            let dump = spawn_blocking(move || connect(&source.masters()?[0].url)?.ask(&[b"FUNCTION", b"DUMP"]));
            match replayer.beat_during(dump).await?.map_err(io::Error::from).flatten() {
                Ok(reply) => break reply,
                Err(error) => outage.pause(&format!("the source's functions cannot be read: {error}")).await,
            };
            replayer.commit(Vec::new(), |_| {}).await?;
        };
        replace_libraries(&replayer.cluster, reply).await
    }
}

/// Gives the cluster the libraries of a reply to `FUNCTION DUMP`.
pub(super) async fn replace_libraries(cluster: &TargetCluster, reply: SourceReply) -> Result<(), FollowError> {
    let refused = |why: String| FollowError::Refused { what: "the source's function libraries".to_owned(), why };
    let codes = match reply {
        SourceReply::String(dump) => FunctionLibraries::codes_in_dump(&dump).map_err(|why| refused(why.to_string()))?,
        // It is older than Redis 7.
        SourceReply::Error(said) if said.starts_with("ERR unknown") => return Ok(()),
        SourceReply::Error(said) => return Err(refused(escape_line(said.as_bytes()))),
        SourceReply::Integer(_) | SourceReply::Array(_) | SourceReply::Nil => {
            return Err(refused("they are no dump".to_owned()));
        }
    };
    match cluster.ask(&FollowRequest::Libraries(codes.into_iter().map(Bytes::from).collect())).await {
        Err(LoadError::Refused(why)) => Err(refused(why.to_string())),
        copied => Ok(copied.map(drop)?),
    }
}

fn describe(calls: &[RedisCall]) -> String {
    let key = calls
        .iter()
        .flat_map(RedisCall::keys)
        .next()
        .map(|key| escape_line(&key[..key.len().min(200)]))
        .unwrap_or_default();
    match calls {
        [only] if only.name().starts_with("FOLLOW.") => format!("the key {key}"),
        [only] => format!("{} {key}", only.name()),
        _ => format!("a transaction of {} commands, beginning with the key {key}", calls.len()),
    }
}
