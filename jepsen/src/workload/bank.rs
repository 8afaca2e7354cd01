//! The bank workload: transfers between accounts, and atomic reads of all accounts.
//!
//! A transfer is conditional on the versions or values that its client last saw; if those are
//! outdated, it reads all accounts instead. An account stores its balance and the number of the
//! transfer that wrote it.
//!
//! | Bank | Accounts | Transfer | Read |
//! |---|---|---|---|
//! | HTTP, even number | in one slot | transaction | transaction |
//! | HTTP, odd number | on successive shards | transaction | transaction or `MGET` |
//! | Redis | on successive shards | `WATCH` and `MSET`, or a script | `MGET` |

use std::collections::BTreeMap;
use std::sync::Arc;

use rand::RngExt;
use rand::rngs::StdRng;
use steadfast_client::Client;
use steadfast_client::api::command::Word;
use steadfast_client::api::number::Exact;
use steadfast_client::api::ops::{GetOp, Op, OpResult, PutOp};
use steadfast_client::api::txn::{TxnAnswer, TxnCondition, TxnRequest};
use steadfast_client::kv::Facts;
use tokio::task::JoinSet;

use crate::history::{BankAccount, HistoryEventPayload, HistoryEventType, HistoryValue, JepsenOpFunction, ReadMode};
use crate::workload::connection::{WorkloadConnection, leader_hint, payload_from_metadata, read_mode_from_reply};
use crate::workload::redis::{ValueSwap, WorkloadRedisConnection};
use crate::workload::reply::{UNPARSABLE_VALUE, WorkloadOpFailure, WorkloadOpSuccess};
use crate::workload::session::WorkloadClient;
use crate::workload::{FINAL_READ_ATTEMPTS, RotatingKeyPool, WorkloadContext};

const ACCOUNTS_PER_BANK: u32 = 5;
const INITIAL_BALANCE: i64 = 100;

/// How often a client picks each action, in percent.
pub(super) const ACTION_WEIGHTS: [(BankAction, u32); 2] = [(BankAction::Transfer, 65), (BankAction::Read, 35)];

#[derive(Clone, Copy, Debug)]
pub(super) enum BankAction {
    /// A transfer based on the client's possibly outdated view.
    Transfer,
    Read,
}

/// An account as a client saw it, and as a transfer is to leave it.
#[derive(Clone, Copy, Debug)]
struct AccountChange {
    from: BankAccount,
    to: BankAccount,
}

#[derive(Debug)]
pub(super) struct Bank {
    pub(super) name: String,
    /// The keys of the bank's accounts.
    pub(super) accounts: Vec<String>,
    /// The shard of its name, and of its first account.
    shard: u32,
    /// Whether its accounts are on successive shards instead of in one slot.
    pub(super) is_spread: bool,
}

enum TransferReply {
    /// The transfer was made. Holds the new revision of each changed account, if the response has them.
    Done(WorkloadOpSuccess, Vec<u64>),
    /// A condition of the transfer failed. Holds the accounts as they are.
    Refused(HistoryEventPayload),
}

pub(super) async fn run_bank_client(mut session: WorkloadClient) {
    // What this client saw last of a bank.
    let mut held: BTreeMap<u64, Vec<BankAccount>> = BTreeMap::new();
    while session.wait_for_turn().await {
        let number = session.choose_key_number();
        let bank = Bank::new(&session.shared, number);
        if bank.is_spread && !session.may_span_shards() {
            continue;
        }
        let act = session.pick_action(&ACTION_WEIGHTS);
        let seen = held.remove(&number).filter(|_| matches!(act, BankAction::Transfer));
        let by = session.shared.next_unique_value();
        let changes = seen.as_ref().map(|seen| plan_transfer(seen, by, &mut session.random));
        let now = match seen.zip(changes.filter(|changes| !changes.is_empty())) {
            Some((seen, changes)) => session.transfer(&bank, by, &seen, &changes).await,
            None => session.read_balances(&bank).await,
        };
        if let Ok(now) = now {
            held.insert(number, now);
        }
    }
}

/// Reads all banks through every node.
pub(super) async fn read_all_banks(shared: &Arc<WorkloadContext>) {
    let mut readers = JoinSet::new();
    for node in shared.member_indexes() {
        let mut session = WorkloadClient::patient(shared, node, node);
        readers.spawn(async move {
            for number in 0..session.shared.keys.total_keys_issued() {
                let bank = Bank::new(&session.shared, number);
                for _ in 0..FINAL_READ_ATTEMPTS {
                    if session.read_balances(&bank).await.is_ok() {
                        break;
                    }
                }
            }
        });
    }
    readers.join_all().await;
}

impl Bank {
    pub(super) fn new(shared: &WorkloadContext, number: u64) -> Self {
        Self::named(&shared.keys, &shared.prefix, number, shared.always_spans_shards || number % 2 == 1)
    }

    fn named(keys: &RotatingKeyPool, prefix: &str, number: u64, is_spread: bool) -> Self {
        let name = keys.key_name(prefix, number);
        // A hash tag in the name would put all accounts into its slot.
        let untagged = name.split('{').next().unwrap_or_default();
        let key = |account: u32| {
            if is_spread {
                return keys.key_name(&format!("{untagged}/"), number + u64::from(account));
            }
            // The braces put it into the slot of the bank's own name, wherever they stand.
            format!("{name}{{{name}}}{account}")
        };
        let accounts = (0..ACCOUNTS_PER_BANK).map(key).collect();
        Self { shard: keys.shard_of_key(&name), name, accounts, is_spread }
    }

    fn account_key(&self, account: &BankAccount) -> &str {
        &self.accounts[account.account as usize]
    }

    /// Returns what to record of an HTTP response. A response across shards has no revision, term or time of any shard.
    fn success(&self, facts: &Facts, accounts: Vec<BankAccount>) -> WorkloadOpSuccess {
        let metadata = if self.is_spread {
            HistoryEventPayload { node: Some(facts.node), shard: Some(self.shard), ..HistoryEventPayload::default() }
        } else {
            payload_from_metadata(facts)
        };
        let payload = HistoryEventPayload { mode: read_mode_from_reply(facts), accounts, ..metadata };
        WorkloadOpSuccess { payload, leader: leader_hint(facts), observed: None }
    }

    async fn read(&self, via: &mut WorkloadConnection, by_mget: bool) -> Result<WorkloadOpSuccess, WorkloadOpFailure> {
        match via {
            WorkloadConnection::Memcached(_) => unreachable!("what the workload can speak was checked"),
            WorkloadConnection::Redis(connection) => {
                let payload = payload_from_values(connection.mget_texts(&self.accounts).await?);
                Ok(WorkloadOpSuccess { payload, ..WorkloadOpSuccess::default() })
            }
            WorkloadConnection::Http(client) if by_mget && self.is_spread => {
                let keys = self.accounts.iter().map(String::as_bytes);
                let read = client.command(&std::iter::once(&b"MGET"[..]).chain(keys).collect::<Vec<_>>()).await?;
                let Word::List(words) = read.result else {
                    return Err(WorkloadOpFailure::new(HistoryEventType::Info, format!("strange: {:?}", read.result)));
                };
                let values = words.iter().map(|word| Some(String::from_utf8_lossy(&word.to_bytes()?).into_owned()));
                Ok(self.success(&read.facts, payload_from_values(values.collect()).accounts))
            }
            WorkloadConnection::Http(client) => {
                let read = client.txn(&TxnRequest { then: account_read_ops(self), ..TxnRequest::default() }).await?;
                Ok(self.success(&read.facts, parse_account_reads(&read.answer)))
            }
        }
    }

    async fn transfer_over_http(
        &self,
        client: &Client,
        changes: &[AccountChange],
        by_value: bool,
    ) -> Result<TransferReply, WorkloadOpFailure> {
        let done = client.txn(&transfer_txn(self, changes, by_value)).await?;
        if !done.answer.succeeded {
            return Ok(TransferReply::Refused(self.success(&done.facts, parse_account_reads(&done.answer)).payload));
        }
        let mut success = self.success(&done.facts, Vec::new());
        success.payload.revision = done.answer.revision.filter(|_| !self.is_spread).map(|it| it.0);
        let revision = |result: &OpResult| if let OpResult::Put(put) = result { put.revision.0 } else { 0 };
        Ok(TransferReply::Done(success, done.answer.results.iter().map(revision).collect()))
    }

    async fn transfer_over_redis(
        &self,
        connection: &mut WorkloadRedisConnection,
        changes: &[AccountChange],
        by_script: bool,
    ) -> Result<TransferReply, WorkloadOpFailure> {
        let swap = |AccountChange { from, to }: &AccountChange| {
            let old = if from.by == 0 { String::new() } else { encode_account(from) };
            ValueSwap { key: self.account_key(to), old, new: encode_account(to) }
        };
        let swaps: Vec<_> = changes.iter().map(swap).collect();
        if !by_script {
            connection.swap_watched(&swaps).await?;
        } else if let Some(values) = connection.swap_by_script(&swaps, &self.accounts).await? {
            return Ok(TransferReply::Refused(payload_from_values(values)));
        }
        Ok(TransferReply::Done(WorkloadOpSuccess::default(), Vec::new()))
    }
}

/// Returns what a transfer changes: it opens a bank without accounts, and else moves some money from one account to
/// another. It changes nothing if no account has money.
fn plan_transfer(seen: &[BankAccount], by: u64, random: &mut StdRng) -> Vec<AccountChange> {
    if seen.is_empty() {
        let open = |account| {
            let from = BankAccount { account, balance: 0, by: 0, revision: 0, replaces: None };
            AccountChange { from, to: BankAccount { balance: INITIAL_BALANCE, by, ..from } }
        };
        return (0..ACCOUNTS_PER_BANK).map(open).collect();
    }
    let rich: Vec<&BankAccount> = seen.iter().filter(|it| 0 < it.balance).collect();
    if rich.is_empty() || seen.len() < 2 {
        return Vec::new();
    }
    let from = *rich[random.random_range(0..rich.len())];
    let others: Vec<&BankAccount> = seen.iter().filter(|it| it.account != from.account).collect();
    let to = *others[random.random_range(0..others.len())];
    let amount = random.random_range(1..=from.balance);
    [(from, from.balance - amount), (to, to.balance.saturating_add(amount))]
        .map(|(from, balance)| AccountChange { from, to: BankAccount { balance, by, ..from } })
        .to_vec()
}

impl WorkloadClient {
    /// Reads all accounts of a bank at once.
    async fn read_balances(&mut self, bank: &Bank) -> Result<Vec<BankAccount>, HistoryEventType> {
        let asked = HistoryEventPayload { mode: Some(ReadMode::Linearizable), ..HistoryEventPayload::default() };
        let call = self.build_invocation(JepsenOpFunction::Balances, &bank.name, asked);
        let by_mget = self.random.random();
        let (machine, begun) = self.pick_node_and_record_invoke(call);
        let reply = bank.read(self.connection(machine), by_mget).await;
        let seen = reply.as_ref().map(|it| it.payload.accounts.clone()).unwrap_or_default();
        // Whether it is executed or not changes nothing.
        self.complete_operation(begun, &bank.name, reply, false).await.map(|_| seen)
    }

    /// Changes accounts if they are as they were `seen`. Returns all accounts of the bank afterwards, as far as this
    /// client knows.
    async fn transfer(
        &mut self,
        bank: &Bank,
        by: u64,
        seen: &[BankAccount],
        changes: &[AccountChange],
    ) -> Result<Vec<BankAccount>, HistoryEventType> {
        let accounts = changes.iter().map(|it| BankAccount { replaces: bank.is_spread.then_some(it.from.by), ..it.to });
        let (value, accounts) = (HistoryValue::One(by), accounts.collect());
        let asked = HistoryEventPayload { value, accounts, ..HistoryEventPayload::default() };
        let call = self.build_invocation(JepsenOpFunction::Transfer, &bank.name, asked);
        let by_value = self.random.random();
        let (machine, begun) = self.pick_node_and_record_invoke(call);
        let reply = match self.connection(machine) {
            WorkloadConnection::Http(client) => bank.transfer_over_http(client, changes, by_value).await,
            WorkloadConnection::Memcached(_) => unreachable!("what the workload can speak was checked"),
            WorkloadConnection::Redis(connection) => bank.transfer_over_redis(connection, changes, by_value).await,
        };
        let (reply, revisions) = match reply {
            Ok(TransferReply::Refused(current)) => {
                let now = current.accounts.clone();
                self.record_failed_condition(begun, "the accounts are not as they were seen".to_owned(), current);
                return Ok(now);
            }
            Ok(TransferReply::Done(mut success, revisions)) => {
                success.payload.value = HistoryValue::One(by);
                (Ok(success), revisions)
            }
            Err(failure) => (Err(failure), Vec::new()),
        };
        let ended = self.complete_operation(begun, &bank.name, reply, true).await;
        ended.map(|_| accounts_after_transfer(seen, changes, &revisions))
    }
}

/// Returns all accounts of a bank after a transfer, assuming that no other client changed them.
fn accounts_after_transfer(seen: &[BankAccount], changes: &[AccountChange], revisions: &[u64]) -> Vec<BankAccount> {
    let revisions = revisions.iter().copied().chain(std::iter::repeat(0));
    let made = changes.iter().zip(revisions).map(|(change, revision)| BankAccount { revision, ..change.to });
    let is_old = |it: &&BankAccount| changes.iter().all(|change| change.to.account != it.account);
    let mut all: Vec<BankAccount> = seen.iter().filter(is_old).copied().chain(made).collect();
    all.sort_unstable_by_key(|it| it.account);
    all
}

/// Builds a transaction that makes `changes` if the accounts are as they were seen, and else reads all accounts.
fn transfer_txn(bank: &Bank, changes: &[AccountChange], by_value: bool) -> TxnRequest {
    let condition = |AccountChange { from, .. }: &AccountChange| {
        let blank = TxnCondition { key: Some(bank.account_key(from).to_owned()), ..TxnCondition::default() };
        if from.by == 0 {
            TxnCondition { exists: Some(false), ..blank }
        } else if by_value || from.revision == 0 {
            TxnCondition { value: Some(encode_account(from)), ..blank }
        } else {
            TxnCondition { revision: Some(Exact(from.revision)), ..blank }
        }
    };
    let put = |change: &AccountChange| {
        let (key, value) = (Some(bank.account_key(&change.to).to_owned()), Some(encode_account(&change.to)));
        Op::Put(PutOp { key, value, ..PutOp::default() })
    };
    TxnRequest {
        conditions: changes.iter().map(condition).collect(),
        then: changes.iter().map(put).collect(),
        otherwise: account_read_ops(bank),
    }
}

fn account_read_ops(bank: &Bank) -> Vec<Op> {
    let read = |key| Op::Get(GetOp { key: Some(key), key64: None });
    bank.accounts.iter().cloned().map(read).collect()
}

/// Parses the reply to an `MGET` of all accounts, which has no revisions.
pub(super) fn payload_from_values(values: Vec<Option<String>>) -> HistoryEventPayload {
    let found = (0..ACCOUNTS_PER_BANK).zip(values).filter_map(|(account, value)| {
        let (balance, by) = parse_account(&value?);
        Some(BankAccount { account, balance, by, revision: 0, replaces: None })
    });
    HistoryEventPayload { accounts: found.collect(), ..HistoryEventPayload::default() }
}

/// Parses the response to [`account_read_ops`].
fn parse_account_reads(response: &TxnAnswer) -> Vec<BankAccount> {
    let results = (0..ACCOUNTS_PER_BANK).zip(&response.results);
    let found = results.filter_map(|(account, result)| match result {
        OpResult::Get(got) if got.found => {
            let (balance, by) = parse_account(got.value.as_deref().unwrap_or_default());
            let revision = got.revision.map_or(0, |revision| revision.0);
            Some(BankAccount { account, balance, by, revision, replaces: None })
        }
        OpResult::Get(_) | OpResult::Put(_) | OpResult::Delete(_) | OpResult::Incr(_) => None,
    });
    found.collect()
}

/// Returns the value of an account's key: `95.17` is a balance of 95, left by transfer 17.
fn encode_account(account: &BankAccount) -> String {
    format!("{}.{}", account.balance, account.by)
}

/// Parses an account's balance and last transfer. Foreign text becomes a value that nobody wrote, so the checker
/// reports it.
fn parse_account(text: &str) -> (i64, u64) {
    let parts = text.split_once('.');
    let read = parts.and_then(|(balance, by)| Some((balance.parse().ok()?, by.parse().ok()?)));
    read.unwrap_or((0, UNPARSABLE_VALUE))
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use steadfast_client::api::slot;

    use super::*;

    fn opened_accounts(by: u64, revision: u64) -> Vec<BankAccount> {
        let one = |account| BankAccount { account, balance: INITIAL_BALANCE, by, revision, replaces: None };
        (0..ACCOUNTS_PER_BANK).map(one).collect()
    }

    #[test]
    fn accounts_of_a_bank_are_in_its_slot_or_on_successive_shards() {
        let keys = RotatingKeyPool::new(4, 1, 1);
        for prefix in ["r", "jepsen/1f-2a/"] {
            let [local, spread] = [false, true].map(|is_spread| Bank::named(&keys, prefix, 2, is_spread));
            let slots: Vec<_> = local.accounts.iter().map(|key| slot::of(key.as_bytes())).collect();
            assert_eq!(slots, [slot::of(local.name.as_bytes()); 5]);
            let shards: Vec<_> = spread.accounts.iter().map(|key| keys.shard_of_key(key)).collect();
            assert_eq!((spread.shard, shards), (3, vec![3, 4, 1, 2, 3]));
            let mut all = local.accounts.iter().chain(&spread.accounts);
            assert!(all.all(|key| key.starts_with(&local.name)), "what is left is named like the run");
        }
    }

    #[test]
    fn accounts_in_shared_slots_are_still_in_one_slot_or_on_successive_shards() {
        let keys = RotatingKeyPool::new(4, 1, 1).in_shared_slots(1, 0);
        let [local, spread] = [false, true].map(|is_spread| Bank::named(&keys, "bank/", 2, is_spread));
        assert!(local.accounts.iter().all(|key| slot::of(key.as_bytes()) == slot::of(local.name.as_bytes())));
        assert_eq!(spread.accounts.iter().map(|key| keys.shard_of_key(key)).collect::<Vec<_>>(), [3, 4, 1, 2, 3]);
    }

    #[test]
    fn bank_workload_transfers_conserve_the_total() {
        let mut random = StdRng::seed_from_u64(1);
        let mut seen: Vec<BankAccount> = Vec::new();
        for by in 1..1_000 {
            let changes = plan_transfer(&seen, by, &mut random);
            assert_eq!(changes.len(), if by == 1 { 5 } else { 2 });
            for AccountChange { from, to } in &changes {
                assert_eq!((from.account, to.by, to.revision), (to.account, by, from.revision));
                assert!(0 <= to.balance && to.balance != from.balance, "{from:?} {to:?}");
            }
            seen = accounts_after_transfer(&seen, &changes, &[by; 5]);
            assert_eq!(seen.iter().map(|it| it.balance).sum::<i64>(), 500, "{seen:?}");
            assert!(seen.iter().map(|it| it.account).eq(0..ACCOUNTS_PER_BANK), "{seen:?}");
        }
        // What makes no sense is left to the checks, and nothing is changed by it.
        let broke: Vec<_> = opened_accounts(1, 1).iter().map(|it| BankAccount { balance: 0, ..*it }).collect();
        assert!(plan_transfer(&broke, 9, &mut random).is_empty());
        assert!(plan_transfer(&opened_accounts(1, 1)[..1], 9, &mut random).is_empty());
    }

    #[test]
    fn bank_transfer_txn_is_conditional_on_the_accounts_last_seen() {
        let from = BankAccount { account: 0, balance: 95, by: 17, revision: 8, replaces: None };
        let bank = Bank::named(&RotatingKeyPool::new(1, 1, 1), "b", 0, false);
        let changes = [AccountChange { from, to: BankAccount { balance: 90, by: 20, ..from } }];
        let sent = |by_value| serde_json::json!(transfer_txn(&bank, &changes, by_value));
        let key = "b0.0{b0.0}0";
        assert_eq!(sent(false)["if"][0], serde_json::json!({ "key": key, "revision": "8" }));
        assert_eq!(sent(true)["if"][0], serde_json::json!({ "key": key, "value": "95.17" }));
        assert_eq!(sent(true)["then"][0]["put"]["value"], "90.20");
        assert_eq!(sent(true)["else"].as_array().map(Vec::len), Some(5));
        let absent = [AccountChange { from: BankAccount { by: 0, revision: 0, ..from }, ..changes[0] }];
        let sent = serde_json::json!(transfer_txn(&bank, &absent, true));
        assert_eq!(sent["if"][0], serde_json::json!({ "key": key, "exists": false }));
    }

    #[test]
    fn bank_accounts_are_parsed_from_txn_results_by_position() {
        let response = r#"{"succeeded":false,"results":[
    {"get":{"found":true,"value":"95.17","revision":"8"}}, {"get":{"found":false}},
    {"get":{"found":true,"value":"-5.18","revision":"9"}},
    {"get":{"found":true,"value":"95","revision":"9"}}, {"get":{"found":true,"value64":"_w"}}]}"#;
        let found = parse_account_reads(&serde_json::from_str(response).expect("it is an answer"));
        let read = |account, balance, by, revision| BankAccount { account, balance, by, revision, replaces: None };
        // Foreign data is attributed to no transfer.
        let expected =
            [read(0, 95, 17, 8), read(2, -5, 18, 9), read(3, 0, UNPARSABLE_VALUE, 9), read(4, 0, UNPARSABLE_VALUE, 0)];
        assert_eq!(found, expected);
    }
}
