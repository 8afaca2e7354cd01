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

use crate::history::{Account, Answer, Function, Kind, Mode, Value};
use crate::workload::connection::{leader, promise, sourced};
use crate::workload::reply::{FOREIGN, Reply};
use crate::workload::session::Session;
use crate::workload::{FINAL_ATTEMPTS, Shared};

const ACCOUNTS: u32 = 5;
/// What is in each when a bank is opened.
const BALANCE: i64 = 100;

/// What clients do, and how often out of a hundred times.
pub(super) const MIX: [(Act, u32); 2] = [(Act::Transfer, 65), (Act::Read, 35)];

#[derive(Clone, Copy, Debug)]
pub(super) enum Act {
    /// A transfer based on the client's possibly outdated view.
    Transfer,
    Read,
}

/// An account as it was seen, and as it is to be.
#[derive(Clone, Copy, Debug)]
struct Change {
    from: Account,
    to: Account,
}

pub(super) async fn run(mut session: Session) {
    // What this client saw last of a bank.
    let mut held: BTreeMap<String, Vec<Account>> = BTreeMap::new();
    while !session.shared.stopped() {
        let bank = session.choose_key();
        let act = session.draw(&MIX);
        let seen = held.remove(&bank).filter(|_| matches!(act, Act::Transfer));
        let by = session.shared.next_value();
        let changes = seen.as_ref().map(|seen| changes(seen, by, &mut session.random));
        let now = match seen.zip(changes.filter(|changes| !changes.is_empty())) {
            Some((seen, changes)) => session.transfer(&bank, by, &seen, &changes).await,
            None => session.balances(&bank).await,
        };
        if let Ok(now) = now {
            held.insert(bank, now);
        }
    }
}

/// Reads all banks through every node.
pub(super) async fn read_all(shared: &Arc<Shared>) {
    let mut readers = JoinSet::new();
    for node in shared.members() {
        let mut session = Session::patient(shared, node, node);
        readers.spawn(async move {
            for number in 0..session.shared.keys.used() {
                let bank = session.shared.key(number);
                for _ in 0..FINAL_ATTEMPTS {
                    if session.balances(&bank).await.is_ok() {
                        break;
                    }
                }
            }
        });
    }
    readers.join_all().await;
}

/// Returns the keys of a bank's accounts: all of its slot.
pub(super) fn accounts(bank: &str) -> Vec<String> {
    (0..ACCOUNTS).map(|account| key(bank, account)).collect()
}

fn key(bank: &str, account: u32) -> String {
    // The braces put it into the slot of the bank's own name, wherever they stand.
    format!("{bank}{{{bank}}}{account}")
}

/// Returns what a transfer changes: it opens a bank without accounts, and else moves some money from one
/// account to another; nothing where none has any.
fn changes(seen: &[Account], by: u64, random: &mut StdRng) -> Vec<Change> {
    if seen.is_empty() {
        let open = |account| {
            let from = Account { account, balance: 0, by: 0, revision: 0 };
            Change { from, to: Account { balance: BALANCE, by, ..from } }
        };
        return (0..ACCOUNTS).map(open).collect();
    }
    let rich: Vec<&Account> = seen.iter().filter(|it| 0 < it.balance).collect();
    if rich.is_empty() || seen.len() < 2 {
        return Vec::new();
    }
    let from = *rich[random.random_range(0..rich.len())];
    let others: Vec<&Account> = seen.iter().filter(|it| it.account != from.account).collect();
    let to = *others[random.random_range(0..others.len())];
    let amount = random.random_range(1..=from.balance);
    [(from, from.balance - amount), (to, to.balance.saturating_add(amount))]
        .map(|(from, balance)| Change { from, to: Account { balance, by, ..from } })
        .to_vec()
}

impl Session {
    /// Reads all accounts of a bank at once.
    async fn balances(&mut self, bank: &str) -> Result<Vec<Account>, Kind> {
        let mode = Some(Mode::Linearizable);
        let call = self.call(Function::Balances, bank, Answer { mode, ..Answer::default() });
        let request = TxnRequest { then: reads(bank), ..TxnRequest::default() };
        let (machine, begun) = self.begin(call);
        let read = self.connection(machine).http().txn(&request).await;
        let seen = read.as_ref().map(|it| found(&it.answer)).unwrap_or_default();
        let reply = read.map_err(Into::into).map(|it| {
            let (mode, accounts) = (promise(&it.facts), seen.clone());
            let answer = Answer { mode, accounts, ..sourced(&it.facts) };
            Reply { answer, leader: leader(&it.facts), saw: None }
        });
        // Whether it is executed or not changes nothing.
        self.end(begun, bank, reply, false).await.map(|_| seen)
    }

    /// Changes accounts if they are as they were seen. Returns what is in them all then, as far as this
    /// client knows.
    async fn transfer(
        &mut self,
        bank: &str,
        by: u64,
        seen: &[Account],
        changes: &[Change],
    ) -> Result<Vec<Account>, Kind> {
        let accounts = changes.iter().map(|change| change.to).collect();
        let asked = Answer { value: Value::One(by), accounts, ..Answer::default() };
        let call = self.call(Function::Transfer, bank, asked);
        let by_value = self.random.random_range(0..2) == 0;
        let request = request(bank, changes, by_value);
        let (machine, begun) = self.begin(call);
        let done = match self.connection(machine).http().txn(&request).await {
            Ok(it) if !it.answer.succeeded => {
                let now = found(&it.answer);
                let current = Answer { accounts: now.clone(), ..sourced(&it.facts) };
                self.refused(begun, "the accounts are not as they were seen".to_owned(), current);
                return Ok(now);
            }
            done => done,
        };
        let revision = done.as_ref().ok().and_then(|it| it.answer.revision).map(|it| it.0);
        let reply = done.map_err(Into::into).map(|it| {
            let answer = Answer { value: Value::One(by), revision, ..sourced(&it.facts) };
            Reply { answer, leader: leader(&it.facts), saw: None }
        });
        let ended = self.end(begun, bank, reply, true).await;
        ended.map(|_| after(seen, changes, revision.unwrap_or_default()))
    }
}

/// Returns what is in all accounts after a transfer, if nobody else did anything.
fn after(seen: &[Account], changes: &[Change], revision: u64) -> Vec<Account> {
    let made = changes.iter().map(|change| Account { revision, ..change.to });
    let is_old = |it: &&Account| changes.iter().all(|change| change.to.account != it.account);
    let mut all: Vec<Account> = seen.iter().filter(is_old).copied().chain(made).collect();
    all.sort_unstable_by_key(|it| it.account);
    all
}

/// Returns a transfer: the changes, if the accounts are as they were seen; else all accounts are read.
fn request(bank: &str, changes: &[Change], by_value: bool) -> TxnRequest {
    let condition = |change: &Change| {
        let Account { account, revision, .. } = change.from;
        let key = Some(key(bank, account));
        let blank = TxnCondition { key, ..TxnCondition::default() };
        match (revision, by_value) {
            (0, _) => TxnCondition { exists: Some(false), ..blank },
            (_, true) => TxnCondition { value: Some(text(&change.from)), ..blank },
            (_, false) => TxnCondition { revision: Some(Exact(revision)), ..blank },
        }
    };
    let put = |change: &Change| {
        let (key, value) = (Some(key(bank, change.to.account)), Some(text(&change.to)));
        Op::Put(PutOp { key, value, ..PutOp::default() })
    };
    TxnRequest {
        conditions: changes.iter().map(condition).collect(),
        then: changes.iter().map(put).collect(),
        otherwise: reads(bank),
    }
}

fn reads(bank: &str) -> Vec<Op> {
    let read = |key| Op::Get(GetOp { key: Some(key), key64: None });
    accounts(bank).into_iter().map(read).collect()
}

/// Returns what the accounts' keys hold, by the answer to [`reads`].
fn found(answer: &TxnAnswer) -> Vec<Account> {
    let results = (0..ACCOUNTS).zip(&answer.results);
    let found = results.filter_map(|(account, result)| match result {
        OpResult::Get(got) if got.found => {
            let (balance, by) = parse(got.value.as_deref().unwrap_or_default());
            let revision = got.revision.map_or(0, |revision| revision.0);
            Some(Account { account, balance, by, revision })
        }
        OpResult::Get(_) | OpResult::Put(_) | OpResult::Delete(_) | OpResult::Incr(_) => None,
    });
    found.collect()
}

/// What an account's key holds: `95.17`, left so by transfer 17.
fn text(account: &Account) -> String {
    format!("{}.{}", account.balance, account.by)
}

/// Parses it. Foreign data becomes a value that nobody wrote, so the checker reports it.
fn parse(text: &str) -> (i64, u64) {
    let parts = text.split_once('.');
    let read = parts.and_then(|(balance, by)| Some((balance.parse().ok()?, by.parse().ok()?)));
    read.unwrap_or((0, FOREIGN))
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use steadfast_cli::api::slot;

    use super::*;

    fn opened(by: u64, revision: u64) -> Vec<Account> {
        let one = |account| Account { account, balance: BALANCE, by, revision };
        (0..ACCOUNTS).map(one).collect()
    }

    #[test]
    fn all_accounts_of_a_bank_are_in_its_slot() {
        for bank in ["r3.0", "jepsen/1f-2a/17.4"] {
            let accounts = accounts(bank);
            assert_eq!(accounts.len(), 5);
            for account in &accounts {
                assert_eq!(slot::of(account.as_bytes()), slot::of(bank.as_bytes()), "{account}");
                assert!(account.starts_with(bank), "what is left is named like the run");
            }
        }
    }

    #[test]
    fn money_is_moved_and_neither_made_nor_lost() {
        let mut random = StdRng::seed_from_u64(1);
        let mut seen: Vec<Account> = Vec::new();
        for by in 1..1_000 {
            let changes = changes(&seen, by, &mut random);
            assert_eq!(changes.len(), if by == 1 { 5 } else { 2 });
            for Change { from, to } in &changes {
                assert_eq!((from.account, to.by, to.revision), (to.account, by, from.revision));
                assert!(0 <= to.balance && to.balance != from.balance, "{from:?} {to:?}");
            }
            seen = after(&seen, &changes, by);
            assert_eq!(seen.iter().map(|it| it.balance).sum::<i64>(), 500, "{seen:?}");
            assert!(seen.iter().map(|it| it.account).eq(0..ACCOUNTS), "{seen:?}");
        }
        // What makes no sense is left to the checks, and nothing is changed by it.
        let broke: Vec<_> = opened(1, 1).iter().map(|it| Account { balance: 0, ..*it }).collect();
        assert!(changes(&broke, 9, &mut random).is_empty());
        assert!(changes(&opened(1, 1)[..1], 9, &mut random).is_empty());
    }

    #[test]
    fn transfer_expects_the_accounts_last_seen() {
        let from = Account { account: 0, balance: 95, by: 17, revision: 8 };
        let changes = [Change { from, to: Account { balance: 90, by: 20, ..from } }];
        let sent = |by_value| serde_json::json!(request("b", &changes, by_value));
        let key = "b{b}0";
        assert_eq!(sent(false)["if"][0], serde_json::json!({ "key": key, "revision": "8" }));
        assert_eq!(sent(true)["if"][0], serde_json::json!({ "key": key, "value": "95.17" }));
        assert_eq!(sent(true)["then"][0]["put"]["value"], "90.20");
        assert_eq!(sent(true)["else"].as_array().map(Vec::len), Some(5));
        let absent = [Change { from: Account { revision: 0, ..from }, ..changes[0] }];
        let sent = serde_json::json!(request("b", &absent, true));
        assert_eq!(sent["if"][0], serde_json::json!({ "key": key, "exists": false }));
    }

    #[test]
    fn accounts_are_parsed_by_position() {
        let answer = r#"{"succeeded":false,"results":[
    {"get":{"found":true,"value":"95.17","revision":"8"}}, {"get":{"found":false}},
    {"get":{"found":true,"value":"-5.18","revision":"9"}},
    {"get":{"found":true,"value":"95","revision":"9"}}, {"get":{"found":true,"value64":"_w"}}]}"#;
        let found = found(&serde_json::from_str(answer).expect("it is an answer"));
        let read = |account, balance, by, revision| Account { account, balance, by, revision };
        // Foreign data is attributed to no transfer.
        let expected = [
            read(0, 95, 17, 8),
            read(2, -5, 18, 9),
            read(3, 0, FOREIGN, 9),
            read(4, 0, FOREIGN, 0),
        ];
        assert_eq!(found, expected);
    }
}
