//! Scripts run before their entry is proposed; the log stores their effects.
//!
//! The effects are only valid for the state that the entry is applied to. A shard has one entry in flight
//! ([`super::propose`]), and nothing else in the log changes the state. So the leader's copy is that state once it has
//! applied an entry of its own term: the first, appended on election, follows all earlier ones. If the leader has
//! changed by the time the entry is submitted, openraft rejects it.

use std::io;
use std::time::Duration;

use tokio::time::timeout;

use super::propose::ProposeLoop;
use super::types::{self, LeaderId};
use crate::command::Entry;
use crate::data::script::{Script, Stage};
use crate::limits;
use crate::script;
use crate::state::effects::Effects;

/// The error for scripts that had to yield to others, with Redis's error code.
const BUSY: &str =
    "BUSY scripts before this one took too long; it was not run, and can be sent again";
/// The error for scripts that would grow the data on a full node.
const FULL: &str =
    "OOM command not allowed: the memory of the leader is full; the script has changed nothing";
/// The error for scripts that would grow one key past its share of memory.
const KEY_FULL: &str = "OOM command not allowed: a key may not grow past a quarter of memory_max where keys are evicted; the script has changed nothing";
/// How long a new leader may take to apply what its predecessors left.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

impl ProposeLoop {
    /// Runs the scripts of an entry. `None`: this replica does not lead, or not surely.
    pub(super) async fn run_scripts(
        &self,
        entry: Entry,
        leader: Option<&LeaderId>,
    ) -> Option<Effects> {
        let term = types::term(leader?);
        let mut progress = self.replica.progress();
        let is_current = progress.wait_for(|it| it.position.is_some_and(|it| it.term == term));
        timeout(CATCH_UP_TIMEOUT, is_current).await.ok()?.ok()?;
        let mut state = self.replica.read().state.clone();
        let (capacity, bytes) = (self.replica.capacity.clone(), state.bytes());
        let evictable_bytes = state.evictable_bytes(capacity.policy());
        let run = move || {
            let mut budget = script::Budget::started(limits::SCRIPTS_TIME_MAX);
            let mut run = |script: &Script<'_>, stage: Stage| {
                if budget.is_spent() {
                    return (Err(BUSY.into()), stage);
                }
                let (result, stage) = script::run(script, stage);
                let is_full = capacity.lacks(stage.bytes().saturating_sub(bytes), evictable_bytes);
                let key_bytes_max = capacity.key_bytes_max();
                let result = match () {
                    () if is_full => Err(FULL.into()),
                    () if key_bytes_max.is_some_and(|max| max < stage.grown_key_bytes()) => {
                        Err(KEY_FULL.into())
                    }
                    () => result,
                };
                (result, stage)
            };
            Ok::<_, io::Error>(state.run_scripts(entry, &mut run))
        };
        let effects = self.replica.thread().run(run).await;
        effects.inspect_err(|error| tracing::error!(%error, "a script could not be run")).ok()
    }
}
