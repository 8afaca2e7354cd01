//! An ephemeral key lives exactly as long as its session.

use steadfast_codec::types::{LogTime, ReleaseVersion, TtlMs};
use steadfast_state::entry::call::RedisReply;
use steadfast_state::entry::eviction::{EvictableKeyClass, EvictionPolicy, EvictionRequest};
use steadfast_state::entry::meta::MetaCommand;
use steadfast_state::entry::modifiers::{KeyOwner, RequestModifiers};
use steadfast_state::entry::namespace::{NamespaceConfig, NamespaceTable};
use steadfast_state::entry::reply::{KeyCommandResult, LogCommandResult, WriteResult};
use steadfast_state::entry::request::WriteRequest;
use steadfast_state::entry::session::{EphemeralKey, SessionId, SessionOperation, SessionResult};
use steadfast_state::entry::{LogCommand, TimestampedLogCommands};
use steadfast_state::keyspace::usage::StoredTotals;
use steadfast_state::machine::StoredKeyValue;

use crate::cross_shard::{Cluster, batch, commands};
use crate::operations::{call_for_key, snapshot_round_trip};

impl Cluster {
    /// Applies an entry on every shard, and returns the results of its commands.
    fn log_everywhere(&mut self, commands: &[LogCommand], eviction: Option<EvictionRequest>) -> Vec<LogCommandResult> {
        let entry = TimestampedLogCommands { stamp: self.now, expired_max: 100, eviction, commands: commands.to_vec() };
        self.shards.values_mut().flat_map(|state| state.apply(&entry).replies).map(|reply| reply.result).collect()
    }

    fn open(&mut self) -> SessionId {
        let open = WriteRequest::session(SessionOperation::Open { ttl: TtlMs(60_000), user: String::new() }.into());
        let opened = self.log_everywhere(&[LogCommand::Write(open)], None).into_iter().find_map(|result| {
            let LogCommandResult::Write(result) = result else { return None };
            let [KeyCommandResult::Session(result)] = result.results() else { return None };
            if let SessionResult::Session(session) = &**result { Some(session.id) } else { None }
        });
        opened.expect("one shard keeps the sessions")
    }

    /// Commits a request, with a restart of all replicas between its phases.
    fn commit_request(&mut self, request: WriteRequest) -> WriteResult {
        let result = self.prepare_all(&[request]).remove(0);
        for state in self.shards.values_mut() {
            let loaded = snapshot_round_trip(state);
            assert!(loaded == *state);
            *state = loaded;
        }
        self.finish(true);
        result
    }

    fn write_for(&mut self, session: SessionId, request: WriteRequest) -> WriteResult {
        let owner = Some(KeyOwner { session, restricted_to: None });
        let modifiers = RequestModifiers { owner, ..RequestModifiers::default() }.boxed();
        self.commit_request(WriteRequest { modifiers, ..request })
    }

    fn coordinate(&mut self, operation: SessionOperation) {
        let result = self.commit_request(WriteRequest::session(operation.into()));
        assert!(matches!(result, WriteResult::Executed { .. }), "{result:?}");
    }

    fn stored(&self) -> impl Iterator<Item = &StoredKeyValue> {
        self.shards.values().flat_map(|state| state.keyspace().iter()).filter(|it| it.exists_at(self.now))
    }

    fn names(&self) -> String {
        let mut names: Vec<_> = self.stored().map(|it| it.key().escape_ascii().to_string()).collect();
        names.sort();
        names.join(" ")
    }

    fn listed_key_count(&self) -> usize {
        self.shards.values().map(|state| state.sessions().ephemeral_keys().count()).sum()
    }

    fn set_namespace(&mut self, config: &NamespaceConfig) {
        let mut table = NamespaceTable::default();
        table.version = 1;
        table.set(NamespaceConfig { name: "n".into(), prefix: "n/".into(), ..config.clone() }).expect("it is valid");
        self.log_everywhere(&[LogCommand::Meta(MetaCommand::Namespaces(table.into()))], None);
    }

    fn advance(&mut self, ms: u64) {
        self.now = LogTime(self.now.0 + ms);
        self.log_everywhere(&[], None);
    }

    fn evict_all(&mut self, policy: EvictionPolicy) {
        let (reads, namespace_reads) = Default::default();
        let eviction = EvictionRequest { policy, bytes_max: 0, keys_max: 1_000, reads, namespace_reads };
        self.log_everywhere(&[], Some(eviction));
    }
}

#[test]
fn new_session_takes_a_key_over_by_storing_what_is_there_but_not_by_a_write_that_is_refused() {
    let again = [
        "SET a 1",
        "INCRBY a 0",
        "SETBIT a 1 1",
        "BITFIELD a SET u8 0 1",
        "PFADD a x",
        "HSET a f v",
        "HMSET a f v",
        "HINCRBY a f 0",
        "HINCRBYFLOAT a f 0",
        "HSETEX a FIELDS 1 f v",
        "SADD a m",
        "ZADD a CH 1 m",
        "ZINCRBY a 0 m",
        "GEOADD a 13 38 m",
        "BF.ADD a x",
        "BF.MADD a x",
        "BF.INSERT a ITEMS x",
    ];
    let refused = [
        ("SET a 1", "SET a 1 NX"),
        ("SET a 1", "MSETNX b 1 a 1"),
        ("SET a 1", "SADD a m"),
        ("SET a 1", "BITFIELD a GET u8 0"),
        ("SET a 1", "COPY a b"),
        ("HSET a f v", "HSETNX a f v"),
        ("HSET a f v", "HSETEX a FNX FIELDS 1 f v"),
        ("SADD a m", "SREM a other"),
        ("SADD a m", "SUNIONSTORE b a"),
        ("ZADD a 1 m", "ZADD a CH NX 1 m"),
    ];
    let taken = again.map(|it| (it, it)).into_iter().chain([("RPUSH a x", "LSET a 0 x")]).map(|writes| (writes, true));
    for ((first, second), is_taken) in taken.chain(refused.map(|writes| (writes, false))) {
        let mut cluster = Cluster::new();
        let [crashed, restarted] = [(); 2].map(|()| cluster.open());
        cluster.write_for(crashed, commands(first));
        cluster.write_for(restarted, commands(second));
        cluster.coordinate(SessionOperation::Close(crashed));
        assert_eq!(cluster.names().contains('a'), is_taken, "{second}");
        cluster.coordinate(SessionOperation::Close(restarted));
        assert_eq!(cluster.names(), "", "{second}");
    }
}

#[test]
fn only_a_write_without_the_session_makes_a_key_outlast_it() {
    for (write, later, left) in [
        ("HSET a f v g v|HPEXPIRE a 5 FIELDS 1 f", "EXISTS a", ""),
        ("SET a 1", "MC.TOUCH a EX 900", ""),
        ("SET a 1", "COPY a b", "b"),
        ("SET a 1", "RENAME a b", "b"),
        ("SET a 1", "MOVE a 1", "a"),
        ("SET a 1", "SET a 2", "a"),
        ("SET a 1 EX 900", "EXPIRE a 800", "a"),
        ("SADD a m", "EXPIRE a 800", "a"),
        ("SADD a m", "SADD a n", "a"),
        ("SET a 1|RENAME a b|COPY b c|MOVE c 1", "EXISTS a", ""),
    ] {
        let mut cluster = Cluster::new();
        let session = cluster.open();
        cluster.write_for(session, commands(write));
        cluster.advance(10);
        assert_eq!(cluster.commit(later)[0].failure(), None);
        cluster.coordinate(SessionOperation::PruneKeys(session));
        let mut recovered = cluster.shards.clone();
        cluster.coordinate(SessionOperation::Close(session));
        assert_eq!(cluster.names(), left, "{write}, then {later}");
        recovered.values_mut().for_each(|state| state.end_sessions_and_commits(&[]));
        assert_eq!(Cluster { shards: recovered, ..cluster }.names(), left, "{write}, then {later}");
    }
}

#[test]
fn keys_that_a_script_writes_are_ephemeral_whether_or_not_it_names_them() {
    let mut cluster = Cluster::new();
    let session = cluster.open();
    cluster.commit("SET c 1|SET d 1");
    let script = |steps: &[&'static str]| {
        let mut call = call_for_key("EVAL text 1 c", "");
        call.args.extend(steps.iter().map(|step| bytes::Bytes::from(*step)));
        call
    };
    cluster.write_for(session, batch(vec![script(&["GET c", "MSET a 1 b 1"]), script(&["SET d 2", "fail"])], false));
    assert_eq!(cluster.names(), "a b c d");
    cluster.coordinate(SessionOperation::Close(session));
    assert_eq!(cluster.names(), "c d");
}

#[test]
fn every_policy_and_quota_evicts_all_but_the_ephemeral_keys() {
    let sets = |prefix: &str, numbers: std::ops::Range<u32>| {
        commands(&numbers.map(|number| format!("SET {prefix}{number:03} v EX 900")).collect::<Vec<_>>().join("|"))
    };
    for policy in EvictionPolicy::ALL.into_iter().filter(|policy| policy.order().is_some()) {
        for has_namespace in [false, true] {
            let mut cluster = Cluster::new();
            let session = cluster.open();
            cluster.write_for(session, sets("n/", 0..300));
            let ephemeral = cluster.names();
            cluster.commit_request(sets("n/", 300..330));
            for state in cluster.shards.values() {
                let plain = state.keyspace().iter().filter(|it| it.owner().is_none()).map(StoredTotals::for_key);
                assert_eq!(
                    state.evictable_bytes(policy),
                    plain.sum::<StoredTotals>().bytes.under(state.keyspace().release()),
                    "{policy}"
                );
                assert!(state.sample_evictable(policy).iter().all(|it| it.is_in_scope(EvictableKeyClass::All)));
            }
            if has_namespace {
                cluster.set_namespace(&NamespaceConfig {
                    quota_bytes: Some(1),
                    policy: Some(policy),
                    ..Default::default()
                });
            }
            cluster.evict_all(if has_namespace { EvictionPolicy::NoEviction } else { policy });
            assert_eq!(cluster.names(), ephemeral, "{policy}");
            assert!(cluster.shards.values().all(|state| state.evictable_bytes(policy) == 0), "{policy}");
        }
    }
}

#[test]
fn ephemeral_keys_fill_a_quota_and_get_no_default_ttl() {
    let mut cluster = Cluster::new();
    let (quota_bytes, policy, default_ttl) = (Some(170), Some(EvictionPolicy::AllKeysLru), Some(TtlMs(5)));
    cluster.set_namespace(&NamespaceConfig { quota_bytes, policy, default_ttl, ..Default::default() });
    let session = cluster.open();
    let request = batch((1..=3).map(|number| call_for_key(&format!("SET n/{{a}}{number} v"), "")).collect(), false);
    let replies = cluster.write_for(session, request).into_call_replies().expect("nothing is watched");
    assert_eq!(replies.iter().map(|reply| *reply == RedisReply::Done).collect::<Vec<_>>(), [true, true, false]);
    cluster.advance(10);
    assert_eq!(cluster.names(), "n/{a}1 n/{a}2");
}

#[test]
fn pruning_frees_the_room_of_keys_that_are_gone_and_otherwise_writes_nothing() {
    let mut cluster = Cluster::new();
    let [session, other] = [(); 2].map(|()| cluster.open());
    cluster.write_for(session, commands("MSET a 1 b 1 c 1 d 1|SET e 1 PX 5"));
    cluster.commit("DEL a|SET b 2");
    cluster.write_for(other, commands("SET c 1"));
    cluster.advance(10);
    cluster.coordinate(SessionOperation::PruneKeys(session));
    assert_eq!(cluster.listed_key_count(), 2);
    let (_, parts) = cluster.run(&[WriteRequest::session(SessionOperation::PruneKeys(session).into())]);
    assert!(parts.iter().all(|(_, part)| part.writes.is_empty()));
}

#[test]
fn keys_of_release_0_3_end_with_their_session_and_are_spared_once_it_is_pruned() {
    for is_pruned in [false, true] {
        let mut cluster = Cluster { release: ReleaseVersion::V0_3, ..Cluster::new() };
        let session = cluster.open();
        // That release noted the owner only in the table of sessions.
        cluster.commit("MSET a 1 b 1 c 1");
        let keys = cluster.stored().map(|it| EphemeralKey { key: it.to_key(), revision: it.revision() }).collect();
        let attach = WriteRequest::session(SessionOperation::SetKeys { session, keys }.into());
        cluster.log_everywhere(&[LogCommand::Write(attach)], None);
        cluster.commit("SET c 2");
        assert!(cluster.shards.values().all(|state| state.snapshot_chunks().next().is_some_and(|it| it[0] < 10)));
        assert!(cluster.stored().all(|stored| stored.owner().is_none()));
        cluster.release = ReleaseVersion::PREVIOUS;
        if is_pruned {
            cluster.coordinate(SessionOperation::PruneKeys(session));
            cluster.evict_all(EvictionPolicy::AllKeysRandom);
            assert_eq!(cluster.names(), "a b");
        }
        cluster.coordinate(SessionOperation::Close(session));
        assert_eq!(cluster.names(), if is_pruned { "" } else { "c" });
    }
}
