//! The bank workload: transfers between accounts, and atomic reads of all accounts.
//!
//! A bank's accounts share a slot, so one transaction can cover them; each shard has one bank at a
//! time. A transfer is conditional on the versions or values that its client last saw; if those are
//! outdated, the same transaction reads all accounts instead. An account stores its balance and the
//! number of the transfer that wrote it.

use std::collections::BTreeMap;
use std::sync::Arc;

use rand::RngExt;
use rand::rngs::StdRng;
use steadfast_cli::api::number::Exact;
use steadfast_cli::api::ops::{GetOp, Op, OpResult, PutOp};
use steadfast_cli::api::txn::{TxnAnswer, TxnCondition, TxnRequest};
use tokio::task::JoinSet;

use crate::history::{BankAccount, HistoryEventPayload, HistoryEventType, HistoryValue, JepsenOpFunction, ReadMode};
use crate::workload::connection::{leader_hint, payload_from_metadata, read_mode_from_reply};
use crate::workload::reply::{UNPARSABLE_VALUE, WorkloadOpSuccess};
use crate::workload::session::WorkloadClient;
use crate::workload::{FINAL_READ_ATTEMPTS, WorkloadContext};

const ACCOUNTS_PER_BANK: u32 = 5;
const INITIAL_BALANCE: i64 = 100;

/// In percent.
pub(super) const ACTION_WEIGHTS: [(BankAction, u32); 2] = [(BankAction::Transfer, 65), (BankAction::Read, 35)];

#[derive(Clone, Copy, Debug)]
pub(super) enum BankAction {
    /// A transfer based on the client's possibly outdated view.
    Transfer,
    Read,
}

/// An account as it was seen, and as it is to be.
#[derive(Clone, Copy, Debug)]
struct AccountBeforeAndAfter {
    from: BankAccount,
    to: BankAccount,
}

pub(super) async fn run_bank_client(mut session: WorkloadClient) {
    // What this client saw last of a bank.
    let mut held: BTreeMap<String, Vec<BankAccount>> = BTreeMap::new();
    while !session.shared.is_stopped() {
        let bank = session.choose_key();
        let act = session.pick_action(&ACTION_WEIGHTS);
        let seen = held.remove(&bank).filter(|_| matches!(act, BankAction::Transfer));
        let by = session.shared.next_unique_value();
        let changes = seen.as_ref().map(|seen| plan_transfer(seen, by, &mut session.random));
        let now = match seen.zip(changes.filter(|changes| !changes.is_empty())) {
            Some((seen, changes)) => session.transfer(&bank, by, &seen, &changes).await,
            None => session.read_balances(&bank).await,
        };
        if let Ok(now) = now {
            held.insert(bank, now);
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
                let bank = session.shared.key_name(number);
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

/// Returns the keys of a bank's accounts: all of its slot.
pub(super) fn account_keys(bank: &str) -> Vec<String> {
    (0..ACCOUNTS_PER_BANK).map(|account| account_key(bank, account)).collect()
}

fn account_key(bank: &str, account: u32) -> String {
    // The braces put it into the slot of the bank's own name, wherever they stand.
    format!("{bank}{{{bank}}}{account}")
}

/// Returns what a transfer changes: it opens a bank without accounts, and else moves some money from one
/// account to another; nothing where none has any.
fn plan_transfer(seen: &[BankAccount], by: u64, random: &mut StdRng) -> Vec<AccountBeforeAndAfter> {
    if seen.is_empty() {
        let open = |account| {
            let from = BankAccount { account, balance: 0, by: 0, revision: 0 };
            AccountBeforeAndAfter { from, to: BankAccount { balance: INITIAL_BALANCE, by, ..from } }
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
        .map(|(from, balance)| AccountBeforeAndAfter { from, to: BankAccount { balance, by, ..from } })
        .to_vec()
}

impl WorkloadClient {
    /// Reads all accounts of a bank at once.
    async fn read_balances(&mut self, bank: &str) -> Result<Vec<BankAccount>, HistoryEventType> {
        let mode = Some(ReadMode::Linearizable);
        let call = self.build_invocation(
            JepsenOpFunction::Balances,
            bank,
            HistoryEventPayload { mode, ..HistoryEventPayload::default() },
        );
        let request = TxnRequest { then: account_read_ops(bank), ..TxnRequest::default() };
        let (machine, begun) = self.pick_node_and_record_invoke(call);
        let read = self.connection(machine).http_client().txn(&request).await;
        let seen = read.as_ref().map(|it| parse_account_reads(&it.answer)).unwrap_or_default();
        let reply = read.map_err(Into::into).map(|it| {
            let (mode, accounts) = (read_mode_from_reply(&it.facts), seen.clone());
            let payload = HistoryEventPayload { mode, accounts, ..payload_from_metadata(&it.facts) };
            WorkloadOpSuccess { payload, leader: leader_hint(&it.facts), observed: None }
        });
        // Whether it is executed or not changes nothing.
        self.complete_operation(begun, bank, reply, false).await.map(|_| seen)
    }

    /// Changes accounts if they are as they were seen. Returns what is in them all then, as far as this
    /// client knows.
    async fn transfer(
        &mut self,
        bank: &str,
        by: u64,
        seen: &[BankAccount],
        changes: &[AccountBeforeAndAfter],
    ) -> Result<Vec<BankAccount>, HistoryEventType> {
        let accounts = changes.iter().map(|change| change.to).collect();
        let asked = HistoryEventPayload { value: HistoryValue::One(by), accounts, ..HistoryEventPayload::default() };
        let call = self.build_invocation(JepsenOpFunction::Transfer, bank, asked);
        let by_value = self.random.random_range(0..2) == 0;
        let request = transfer_txn(bank, changes, by_value);
        let (machine, begun) = self.pick_node_and_record_invoke(call);
        let done = match self.connection(machine).http_client().txn(&request).await {
            Ok(it) if !it.answer.succeeded => {
                let now = parse_account_reads(&it.answer);
                let current = HistoryEventPayload { accounts: now.clone(), ..payload_from_metadata(&it.facts) };
                self.record_failed_condition(begun, "the accounts are not as they were seen".to_owned(), current);
                return Ok(now);
            }
            done => done,
        };
        let revision = done.as_ref().ok().and_then(|it| it.answer.revision).map(|it| it.0);
        let reply = done.map_err(Into::into).map(|it| {
            let payload =
                HistoryEventPayload { value: HistoryValue::One(by), revision, ..payload_from_metadata(&it.facts) };
            WorkloadOpSuccess { payload, leader: leader_hint(&it.facts), observed: None }
        });
        let ended = self.complete_operation(begun, bank, reply, true).await;
        ended.map(|_| accounts_after_transfer(seen, changes, revision.unwrap_or_default()))
    }
}

/// Returns what is in all accounts after a transfer, if nobody else did anything.
fn accounts_after_transfer(seen: &[BankAccount], changes: &[AccountBeforeAndAfter], revision: u64) -> Vec<BankAccount> {
    let made = changes.iter().map(|change| BankAccount { revision, ..change.to });
    let is_old = |it: &&BankAccount| changes.iter().all(|change| change.to.account != it.account);
    let mut all: Vec<BankAccount> = seen.iter().filter(is_old).copied().chain(made).collect();
    all.sort_unstable_by_key(|it| it.account);
    all
}

/// Returns a transfer: the changes, if the accounts are as they were seen; else all accounts are read.
fn transfer_txn(bank: &str, changes: &[AccountBeforeAndAfter], by_value: bool) -> TxnRequest {
    let condition = |change: &AccountBeforeAndAfter| {
        let BankAccount { account, revision, .. } = change.from;
        let key = Some(account_key(bank, account));
        let blank = TxnCondition { key, ..TxnCondition::default() };
        match (revision, by_value) {
            (0, _) => TxnCondition { exists: Some(false), ..blank },
            (_, true) => TxnCondition { value: Some(encode_account(&change.from)), ..blank },
            (_, false) => TxnCondition { revision: Some(Exact(revision)), ..blank },
        }
    };
    let put = |change: &AccountBeforeAndAfter| {
        let (key, value) = (Some(account_key(bank, change.to.account)), Some(encode_account(&change.to)));
        Op::Put(PutOp { key, value, ..PutOp::default() })
    };
    TxnRequest {
        conditions: changes.iter().map(condition).collect(),
        then: changes.iter().map(put).collect(),
        otherwise: account_read_ops(bank),
    }
}

fn account_read_ops(bank: &str) -> Vec<Op> {
    let read = |key| Op::Get(GetOp { key: Some(key), key64: None });
    account_keys(bank).into_iter().map(read).collect()
}

/// Parses the response to [`account_read_ops`].
fn parse_account_reads(response: &TxnAnswer) -> Vec<BankAccount> {
    let results = (0..ACCOUNTS_PER_BANK).zip(&response.results);
    let found = results.filter_map(|(account, result)| match result {
        OpResult::Get(got) if got.found => {
            let (balance, by) = parse_account(got.value.as_deref().unwrap_or_default());
            let revision = got.revision.map_or(0, |revision| revision.0);
            Some(BankAccount { account, balance, by, revision })
        }
        OpResult::Get(_) | OpResult::Put(_) | OpResult::Delete(_) | OpResult::Incr(_) => None,
    });
    found.collect()
}

/// What an account's key holds: `95.17`, left so by transfer 17.
fn encode_account(account: &BankAccount) -> String {
    format!("{}.{}", account.balance, account.by)
}

/// Parses it. Foreign data becomes a value that nobody wrote, so the checker reports it.
fn parse_account(text: &str) -> (i64, u64) {
    let parts = text.split_once('.');
    let read = parts.and_then(|(balance, by)| Some((balance.parse().ok()?, by.parse().ok()?)));
    read.unwrap_or((0, UNPARSABLE_VALUE))
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use steadfast_cli::api::slot;

    use super::*;

    fn opened_accounts(by: u64, revision: u64) -> Vec<BankAccount> {
        let one = |account| BankAccount { account, balance: INITIAL_BALANCE, by, revision };
        (0..ACCOUNTS_PER_BANK).map(one).collect()
    }

    #[test]
    fn all_accounts_of_a_bank_are_in_its_slot() {
        for bank in ["r3.0", "jepsen/1f-2a/17.4"] {
            let accounts = account_keys(bank);
            assert_eq!(accounts.len(), 5);
            for account in &accounts {
                assert_eq!(slot::of(account.as_bytes()), slot::of(bank.as_bytes()), "{account}");
                assert!(account.starts_with(bank), "what is left is named like the run");
            }
        }
    }

    #[test]
    fn bank_workload_transfers_conserve_the_total() {
        let mut random = StdRng::seed_from_u64(1);
        let mut seen: Vec<BankAccount> = Vec::new();
        for by in 1..1_000 {
            let changes = plan_transfer(&seen, by, &mut random);
            assert_eq!(changes.len(), if by == 1 { 5 } else { 2 });
            for AccountBeforeAndAfter { from, to } in &changes {
                assert_eq!((from.account, to.by, to.revision), (to.account, by, from.revision));
                assert!(0 <= to.balance && to.balance != from.balance, "{from:?} {to:?}");
            }
            seen = accounts_after_transfer(&seen, &changes, by);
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
        let from = BankAccount { account: 0, balance: 95, by: 17, revision: 8 };
        let changes = [AccountBeforeAndAfter { from, to: BankAccount { balance: 90, by: 20, ..from } }];
        let sent = |by_value| serde_json::json!(transfer_txn("b", &changes, by_value));
        let key = "b{b}0";
        assert_eq!(sent(false)["if"][0], serde_json::json!({ "key": key, "revision": "8" }));
        assert_eq!(sent(true)["if"][0], serde_json::json!({ "key": key, "value": "95.17" }));
        assert_eq!(sent(true)["then"][0]["put"]["value"], "90.20");
        assert_eq!(sent(true)["else"].as_array().map(Vec::len), Some(5));
        let absent = [AccountBeforeAndAfter { from: BankAccount { revision: 0, ..from }, ..changes[0] }];
        let sent = serde_json::json!(transfer_txn("b", &absent, true));
        assert_eq!(sent["if"][0], serde_json::json!({ "key": key, "exists": false }));
    }

    #[test]
    fn bank_accounts_are_parsed_from_txn_results_by_position() {
        let response = r#"{"succeeded":false,"results":[
    {"get":{"found":true,"value":"95.17","revision":"8"}}, {"get":{"found":false}},
    {"get":{"found":true,"value":"-5.18","revision":"9"}},
    {"get":{"found":true,"value":"95","revision":"9"}}, {"get":{"found":true,"value64":"_w"}}]}"#;
        let found = parse_account_reads(&serde_json::from_str(response).expect("it is an answer"));
        let read = |account, balance, by, revision| BankAccount { account, balance, by, revision };
        // Foreign data is attributed to no transfer.
        let expected =
            [read(0, 95, 17, 8), read(2, -5, 18, 9), read(3, 0, UNPARSABLE_VALUE, 9), read(4, 0, UNPARSABLE_VALUE, 0)];
        assert_eq!(found, expected);
    }
}
