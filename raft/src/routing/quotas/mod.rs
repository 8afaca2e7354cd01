//! Divides the quotas of namespaces among the shards, each of which enforces only its share (decision 36).
//!
//! The leader of shard 0 surveys the shards, and moves shares to where the keys are: at intervals, and whenever a write
//! has been refused. It keeps nothing, so the next leader just goes on.
//!
//! # Invariants
//!
//! 1. While a namespace is within its quota, no shard is given less than it was seen to use.
//! 2. Unless a namespace's shares may overlap, a share is raised only by what other shards are known to have given up.
//!    An excess that an edit or a late command causes is taken back by the next pass.
//! 3. Where they overlap, pinned keys have further shares, which do not. An index here is that of a
//!    [share](NamespaceTable::share_count), of either kind.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use steadfast_codec::types::{ShardId, Slot};
use steadfast_state::entry::LogCommand;
use steadfast_state::entry::meta::MetaCommand;
use steadfast_state::entry::namespace::NamespaceTable;
use steadfast_sys::mutant::Mutant;
use tokio::sync::MutexGuard;
use tokio::time::{Instant, sleep, timeout_at};

use self::division::{Holding, sum};
use self::requests::{LoanTerms, QuotaBorrower, QuotaLoan, QuotaUsageRequest};
use self::survey::{QuotaSurvey, ShardQuotas, ShareChanges};
use super::RequestRouter;
use super::write::ShardAdminCommandRequest;
use crate::node::api::ForwardingMode;
use crate::replica::Shard;

mod division;
pub mod requests;
mod survey;

const PASS_INTERVAL: Duration = Duration::from_millis(200);
/// How long a shard may take to report its use, or to log its shares: about a failover.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a write has to use its loan, before a pass spreads what is free again.
const LOAN_TIME_MIN: Duration = Duration::from_millis(500);

/// Locked while this node moves shares.
#[derive(Debug, Default)]
pub(super) struct QuotaTurn {
    /// The last survey, if no share has moved since.
    survey: Option<QuotaSurvey>,
    lent_at: Option<Instant>,
}

impl RequestRouter {
    /// Returns the copy of a new version of the namespaces for each of `shards`, or `None` if that shard is silent.
    pub fn divide_namespaces<'a>(
        &'a self,
        namespaces: &'a NamespaceTable,
        shards: &'a [ShardId],
        deadline: Instant,
    ) -> BoxFuture<'a, Vec<Option<NamespaceTable>>> {
        Box::pin(async move {
            let routing = self.ctx.routing_table();
            let namespaces = Arc::new(namespaces.with_pinned_shares());
            let by_slots = |shard: ShardId| match routing.shard_record(shard).filter(|_| routing.has_resharded()) {
                Some(record) => namespaces.with_fraction_of_quotas(record.slot_count(), Slot::COUNT.into()),
                None => namespaces.with_fraction_of_quotas(1, routing.data_shards().len() as u64),
            };
            if !divides_by_use(&namespaces) || Mutant::EditResetsShares.is_enabled() {
                return shards.iter().map(|shard| Some(by_slots(*shard))).collect();
            }
            // The copies need time too.
            let timeout = STEP_TIMEOUT.min(deadline.duration_since(Instant::now()) / 2);
            let survey = self.survey_quotas(Arc::clone(&namespaces), routing.data_shards(), timeout).await;
            let quotas = (0..namespaces.share_count()).map(|index| namespaces.share_bytes(index).unwrap_or(0));
            let shares: Vec<_> =
                quotas.enumerate().map(|(index, bytes)| survey.shares_after_edit(index, bytes)).collect();
            let copy_for = |shard: &ShardId| {
                let at = survey.shards.iter().position(|it| it.id == *shard)?;
                Some(if survey.is_complete() {
                    namespaces.with_quotas(|index, _| shares[index][at])
                } else {
                    let share = |index: usize, by_slots: u64| {
                        survey.share_beside_outage(at, index, by_slots).min(shares[index][at])
                    };
                    by_slots(*shard).with_quotas(share)
                })
            };
            shards.iter().map(copy_for).collect()
        })
    }

    /// Has shares follow use while this node leads shard 0. Never returns.
    pub fn run_quota_passes(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut tables = self.ctx.watch_routing_table();
            loop {
                let has_quotas = tables.wait_for(|it| divides_by_use(it.cluster_map().namespaces()));
                has_quotas.await.map(drop).expect("the node keeps the sending end");
                sleep(PASS_INTERVAL).await;
                if !self.replicas.get(ShardId::META).is_some_and(|meta| self.replicas.is_confirmed_leader(&meta)) {
                    continue;
                }
                let mut turn = self.quota_turn.lock().await;
                turn.survey = None;
                let has_fresh_loans = turn.lent_at.is_some_and(|at| at.elapsed() < LOAN_TIME_MIN);
                let survey = self.survey_all_quotas().await;
                let changes: ShareChanges =
                    (0..survey.table.share_count()).map(|it| survey.plan_pass(it, has_fresh_loans)).collect();
                if self.move_shares(&survey, &changes).await.is_none() {
                    tracing::debug!("the shares of quotas are left to the next pass");
                }
            }
        })
    }

    /// Keeps passes and loans from moving shares while a commit across shards does. `None`: the time is up.
    pub(super) async fn take_quota_turn(&self, deadline: Instant) -> Option<MutexGuard<'_, QuotaTurn>> {
        let _next = timeout_at(deadline, self.next_share_mover.lock()).await.ok()?;
        let mut turn = timeout_at(deadline, self.quota_turn.lock()).await.ok()?;
        turn.survey = None;
        Some(turn)
    }

    /// `None`: this node does not lead `meta`, the shards have changed meanwhile, or the time is up.
    async fn lend_quota(
        &self,
        meta: &Shard,
        asked: &[QuotaBorrower],
        terms: LoanTerms,
        deadline: Instant,
    ) -> Option<QuotaLoan> {
        if !self.replicas.is_confirmed_leader(meta) {
            return None;
        }
        let (asked_at, epoch) = (Instant::now(), self.ctx.slot_map_epoch());
        let mut turn = timeout_at(deadline, self.quota_turn.lock()).await.ok()?;
        // The many writes that a full namespace refuses share their surveys.
        let survey = match turn.survey.take().filter(|it| asked_at < it.began_at) {
            Some(survey) => survey,
            None => self.survey_all_quotas().await,
        };
        let borrowers: Vec<_> = asked.iter().map(|((_, shard), _)| *shard).collect();
        if self.ctx.with_cluster_map(|map| borrowers.iter().any(|shard| map.is_past_shard(*shard))) {
            // The write is placed anew, and asks again.
            return Some(QuotaLoan::Granted);
        }
        let is_surveyed = |shard: &ShardId| survey.shards.iter().any(|it| it.id == *shard);
        if self.ctx.has_resharded_since(epoch) || !borrowers.iter().all(is_surveyed) {
            return None;
        }
        let (loan, changes) = survey.plan_loans(asked, terms);
        tracing::debug!(?asked, ?terms, ?loan, ?changes, is_complete = survey.is_complete(), "a write asks for a loan");
        // Their room can be lent in a moment.
        if survey.has_outdated_shards && loan != QuotaLoan::Granted {
            return None;
        }
        self.move_shares(&survey, &changes).await?;
        if changes.iter().all(Option::is_none) {
            turn.survey = Some(survey);
        } else {
            turn.lent_at = Some(Instant::now());
        }
        Some(loan)
    }

    async fn survey_all_quotas(&self) -> QuotaSurvey {
        let routing = self.ctx.routing_table();
        let table = Arc::new(routing.cluster_map().namespaces().with_pinned_shares());
        self.survey_quotas(table, routing.data_shards(), STEP_TIMEOUT).await.of_current_shards()
    }

    async fn survey_quotas(&self, table: Arc<NamespaceTable>, shards: Vec<ShardId>, timeout: Duration) -> QuotaSurvey {
        let began_at = Instant::now();
        let ask = async |id: ShardId| {
            let slot_count = self.ctx.routing_table().shard_record(id)?.slot_count();
            let request = QuotaUsageRequest { shard: id, table: Arc::clone(&table) };
            let answer = self.route_and_serve_with_retries(&request, ForwardingMode::Proxy, began_at + timeout).await;
            let (usage, shares) = answer.ok().filter(|(usage, _)| usage.len() == table.share_count())?;
            let shares = if table.has_pinned_shares() { Arc::new(shares.with_pinned_shares()) } else { shares };
            Some(ShardQuotas { id, slot_count, usage, shares })
        };
        let shards = join_all(shards.into_iter().map(ask)).await.into_iter().flatten().collect();
        QuotaSurvey { began_at, table, shards, has_outdated_shards: false }
    }

    /// Lowers shares, and then raises others by what that has freed. `None`: a shard has not answered.
    async fn move_shares(&self, before: &QuotaSurvey, changes: &ShareChanges) -> Option<()> {
        let exclusive: Vec<_> = (0..changes.len()).filter(|it| !before.table.share_overlaps(*it)).collect();
        let mut lowered = changes.clone();
        for index in &exclusive {
            for (share, holding) in lowered[*index].iter_mut().flatten().zip(before.holdings(*index)) {
                *share = holding.share_bytes.min(*share);
            }
        }
        self.log_shares(before, &lowered).await?;
        if lowered == *changes {
            return Some(());
        }
        // A shard may have used some of its share before that was lowered.
        let shards = before.shards.iter().map(|it| it.id).collect();
        let after = self.survey_quotas(Arc::clone(&before.table), shards, STEP_TIMEOUT).await.of_current_shards();
        if after.shards.len() < before.shards.len() {
            return None;
        }
        let mut raised = changes.clone();
        for index in exclusive {
            let (Some(shares), holdings) = (&mut raised[index], after.holdings(index)) else { continue };
            let mut freed_bytes = before.divisible_bytes(index)?.saturating_sub(sum(&holdings, Holding::claimed_bytes));
            for (share, holding) in shares.iter_mut().zip(holdings) {
                *share = (holding.claimed_bytes() + freed_bytes).min(*share);
                freed_bytes -= share.saturating_sub(holding.claimed_bytes());
            }
        }
        self.log_shares(&after, &raised).await
    }

    async fn log_shares(&self, survey: &QuotaSurvey, changes: &ShareChanges) -> Option<()> {
        let log = async |at: usize| {
            let shard = &survey.shards[at];
            let shares = shard
                .shares
                .with_quotas(|index, now| changes.get(index).and_then(Option::as_ref).map_or(now, |it| it[at]));
            if shares == *shard.shares {
                return Some(());
            }
            let command = LogCommand::Meta(MetaCommand::QuotaShares(shares.into()));
            let request = ShardAdminCommandRequest { shard: shard.id, command };
            let (_, is_taken) = self.send(&request, ForwardingMode::Proxy, Instant::now() + STEP_TIMEOUT).await.ok()?;
            is_taken.then_some(())
        };
        join_all((0..survey.shards.len()).map(log)).await.into_iter().collect()
    }
}

fn divides_by_use(namespaces: &NamespaceTable) -> bool {
    namespaces.list().iter().any(|it| it.divided_quota_bytes().is_some())
}
