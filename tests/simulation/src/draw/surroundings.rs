//! Draws what surrounds the clients: the cluster's shape and settings, observers, bystanders, operators and faults.

use serde_json::json;
use steadfast_server::simulated::connection_commands;
use steadfast_state::entry::eviction::EvictionPolicy;
use steadfast_testkit::synopsis::{draw_words, is_keyword, parse_synopsis, tokens};

use super::redis::MODELLED;
use super::{Draw, join_chosen};
use crate::faults::lasting::draw_lasting_fault;
use crate::names::{FUNCTION_BODY, NAMESPACE_PREFIX};
use crate::script::{CLUSTER, FAULT, OPERATOR, SETTINGS, SETUP};

const HOUR_MS: i64 = 3_600_000;
const FAULTS: [&str; 18] = [
    "kill",
    "power-cut",
    "crash-writing",
    "crash-all",
    "stop",
    "cut",
    "sever",
    "reset",
    "isolate",
    "isolate-leader",
    "ring",
    "freeze",
    "slow-link",
    "slow-disk",
    "fill-disk",
    "half-alive",
    "clock",
    "transfer",
];
/// What bystanders send besides words at random, since chance would seldom get these right.
const BYSTANDERS_COMMANDS: [&str; 7] = [
    "CONFIG SET notify-keyspace-events KEA",
    "PSUBSCRIBE *",
    "PSUBSCRIBE __key*",
    "SUBSCRIBE knews",
    "HELLO 3 ; CLIENT TRACKING ON BCAST",
    "HELLO 3 ; CLIENT TRACKING ON OPTIN ; CLIENT CACHING YES ; GET k1",
    "CLIENT KILL TYPE normal",
];

impl Draw {
    /// Whether some wall clocks are an hour off.
    fn has_wrong_clocks(&self) -> bool {
        self.has("wrong clocks", 25)
    }

    /// Log time is only guaranteed while the members stay, so they do if clocks are far off.
    fn changes_members(&self) -> bool {
        self.has("membership", 10) && !self.has_wrong_clocks()
    }

    fn forms_by_itself(&self) -> bool {
        self.changes_members() && self.has("formation", 50)
    }

    pub(super) fn may_have_several_groups(&self) -> bool {
        6 <= self.nodes + if self.changes_members() { 2 } else { 0 }
    }

    pub(super) fn has_registers(&self) -> bool {
        self.has("registers", 8)
    }

    /// A merge may move replicas, as a change of members does.
    fn reshards(&self) -> bool {
        self.has("reshards", 30) && (self.nodes <= 3 || !self.has_wrong_clocks())
    }

    /// Whether the cluster may still do without the features of this release.
    pub(super) fn holds_upgrade(&self) -> bool {
        self.has("hold_upgrade=true", 4)
    }

    /// The publishers' counters must not be evicted.
    pub(super) fn has_subscribers(&self) -> bool {
        self.has("subscribers", 30) && !self.has_memory_max() && !self.holds_upgrade()
    }

    pub(super) fn has_namespace(&self) -> bool {
        self.has("namespace", 25)
    }

    pub(super) fn has_memory_max(&self) -> bool {
        self.has("memory limit", 25) && !self.has_large_values()
    }

    pub(super) fn add_cluster(&mut self) {
        self.nodes = self.pick(&[1, 1, 1, 3, 3, 3, 3, 3, 3, 3, 3, 4, 5, 5, 5, 6, 7]);
        self.shards = if self.chance(50) { 1 } else { self.number(2..=6) };
        let replicas = if 5 <= self.nodes && !self.forms_by_itself() && self.chance(25) { 5 } else { 3 };
        let clocks: Vec<_> = (0..self.nodes).map(|_| self.clock_error_ms().to_string()).collect();
        let memory_max = if self.has_registers() { 12_000 } else { self.pick(&[600, 1_500, 4_000, 30_000]) };
        let is_plain =
            replicas == 3 && matches!(self.nodes, 3 | 5) && !self.changes_members() && !self.has("transfers", 20);
        let small_log = format!(
            "segments_max={} log_memory_bytes_max={}",
            self.number(2..=4),
            self.pick(&[512, 1_024, 4_096]) << 10
        );
        let options = [
            (true, format!("seed={} nodes={} shards={}", self.seed, self.nodes, self.shards)),
            (replicas != 3, format!("replicas={replicas}")),
            (self.changes_members(), "spares=2".to_owned()),
            (self.has("zones", 10), "zones=3".to_owned()),
            (true, format!("latency_ms={} sync_ms={}", self.pick(&[0, 1, 3, 3, 30]), self.pick(&[1, 4, 20]))),
            (self.has_wrong_clocks() || self.has("clocks", 40), format!("clocks_ms={}", clocks.join(","))),
            (
                self.has("failed inits", if self.forms_by_itself() { 50 } else { 5 }),
                format!("failed_inits={}", self.number(1..=4)),
            ),
            (self.has_memory_max(), format!("memory_max={memory_max}")),
            (self.has_memory_max() && self.has("memory loans", 50), "borrows".to_owned()),
            (true, if self.has_large_values() { format!("segment_bytes={}", 8 << 20) } else { small_log }),
            (true, format!("busy_requests_min={}", self.pick(&[1, 2, 8]))),
            (self.has("slow scripts", 25), "slow_scripts".to_owned()),
            (self.has_users(), "token".to_owned()),
            (self.has_registers(), "registers".to_owned()),
            (is_plain && !self.reshards() && self.has("settles", 2), "settles".to_owned()),
        ];
        self.add(0, CLUSTER, &join_chosen(options));
        let seeds = (0..self.nodes).map(|index| format!("m{}:7401", index + 1)).collect::<Vec<_>>().join(",");
        let formation = format!("seeds={seeds} cluster_size={} cluster_shards={}", self.nodes, self.shards);
        let settings = [
            (formation.as_str(), if self.forms_by_itself() { 100 } else { 0 }),
            ("order_per_shard=true", 12),
            ("redis_split_multi_key=true", 12),
            ("redis_lease_reads=true", 12),
            ("idempotency_ttl_ms=1000", 12),
            ("correctness_probe=false", 75),
            ("scrub_interval_ms=900", 12),
            ("heartbeat_ms=50 election_ms_min=250 election_ms_max=400", 4),
            ("memory_limit=256MiB", 12),
            (
                "key_bytes_max=1KiB value_bytes_max=2MiB request_bytes_max=8MiB command_args_max=16384 transaction_commands_max=1024",
                12,
            ),
            ("script_timeout_ms=1000 script_bytes_max=8MiB script_writes_max=1024", 30),
            ("hold_upgrade=true", 4),
            ("replace_after_ms=1000", if self.forms_by_itself() { 30 } else { 0 }),
            ("sentinel_name=other", 4),
            ("redis_timeout_ms=500", if self.has_tight_deadlines() { 50 } else { 0 }),
            ("redis_close_on_timeout=false", if self.has_tight_deadlines() { 30 } else { 0 }),
            ("connections_max=500", 10),
            ("idle_timeout_ms=600000", 10),
        ];
        self.add(
            0,
            SETTINGS,
            &join_chosen(settings.map(|(words, percent)| (self.has(words, percent), words.to_owned()))),
        );
    }

    fn clock_error_ms(&mut self) -> i64 {
        if self.has_wrong_clocks() {
            self.pick(&[0, 0, HOUR_MS, HOUR_MS, -HOUR_MS])
        } else {
            self.number(0..=10_000).cast_signed() - 5_000
        }
    }

    pub(super) fn add_surroundings(&mut self) {
        self.add_setup();
        for (number, kind) in ["watch", "watch", "near-cache"]
            .iter()
            .enumerate()
            .filter(|(_, kind)| self.has(kind, 25))
            .collect::<Vec<_>>()
        {
            let is_app = self.has_users() && self.chance(50);
            let db = (!(is_app && self.confines_users()) && self.uses("databases", 40), "db=1".to_owned());
            let words = [
                (true, format!("connect {kind} node={}", self.number(1..=self.nodes))),
                (is_app, "app".to_owned()),
                db,
            ];
            self.add(0, &format!("o{}", number + 1), &join_chosen(words));
        }
        if self.has_subscribers() {
            self.add_subscribers();
        }
        if self.has("backups", 30) {
            self.add_actor("backup", "http", 2, |_| "GET /v1/backup".to_owned());
        }
        if self.has("change stream", 30) {
            const REQUEST: &str = r#"POST /v1/backup/changes {"previous":$mark(),"is_whole":false}"#;
            self.add_actor("stream", "http", 6, |_| REQUEST.to_owned());
        }
        if self.has("bystanders", 20) {
            self.add_actor("b1", "redis bystander", 6, Self::bystanders_command);
            self.has_users().then(|| self.add_actor("b2", "redis bystander app", 6, Self::bystanders_command));
        }
        if self.changes_members() || self.has("transfers", 20) || self.has("administration", 15) {
            self.add_actor(OPERATOR, "http", 7, Self::operation);
        }
        if self.has("faults", 70) {
            self.add_faults();
        }
        if self.reshards() {
            self.add_reshards();
        }
    }

    fn add_subscribers(&mut self) {
        for number in 1..=self.number(1..=3) {
            let node = self.number(1..=self.nodes);
            self.add(0, &format!("s{number}"), &format!("connect subscriber node={node}"));
        }
        for number in 1..=self.number(2..=3) {
            let (node, pause_ms) = (self.number(1..=self.nodes), self.pick(&[10, 50, 200]));
            let by = self.pick(&["script", "script", "shards", "transaction", "transaction", "publish"]);
            self.add(0, &format!("p{number}"), &format!("connect publisher node={node} by={by} pause_ms={pause_ms}"));
        }
    }

    /// Each takes a fraction of a second, which faults at random times would seldom meet.
    fn add_reshards(&mut self) {
        for _ in 0..self.number(1..=2 + self.end_ms / 700) {
            let (at_ms, asked) = (self.number(1..=self.end_ms), self.number(1..=self.nodes));
            let kind = self.pick(&["split", "merge"]);
            self.add(at_ms, FAULT, &format!("{kind} {asked}"));
            if self.has("faults", 70) && self.chance(50) {
                let fault_ms = at_ms + self.number(1..=300);
                let kind = self.pick(&["kill", "power-cut", "crash-writing", "crash-all", "isolate", "freeze", "stop"]);
                let kind = if self.has_wrong_clocks() && kind == "crash-all" { "kill" } else { kind };
                self.add_fault(fault_ms, kind);
            }
        }
    }

    fn add_actor(&mut self, name: &str, kind: &str, count: u64, line: fn(&mut Self) -> String) {
        let node = self.number(1..=self.nodes);
        self.add(0, name, &format!("connect {kind} node={node}"));
        for _ in 0..count {
            let (at_ms, text) = (self.number(1..=self.end_ms + self.end_ms / 3), line(self));
            self.add(at_ms, name, &text);
        }
    }

    fn add_setup(&mut self) {
        let lines = [
            (self.has_users(), self.role()),
            (self.has_users(), "POST /v1/users/app {\"roles\":[\"app\"]}".to_owned()),
            (self.has_users(), "POST /v1/users/app/tokens/main {}".to_owned()),
            (self.has_memory_max() && self.has("eviction", 70), self.eviction()),
            (self.has_namespace(), self.namespace()),
            (self.has("functions", 30), library()),
        ];
        lines.iter().filter(|(is_chosen, _)| *is_chosen).for_each(|(_, text)| self.add(0, SETUP, text));
    }

    fn role(&self) -> String {
        let (prefixes, commands) =
            (["k", "{"], if self.confines_users() { &["+@all", "-select"][..] } else { &["+@all"] });
        format!(
            "PUT /v1/roles/app {}",
            json!({"write": prefixes, "watch": prefixes, "channels": ["*"], "commands": commands})
        )
    }

    /// The registers allow only keys with a TTL to be evicted.
    fn policy(&mut self) -> &'static str {
        let spares_some = self.has_registers() || self.has("volatile", 40);
        self.pick(
            &EvictionPolicy::ALL.into_iter().filter(|it| !(spares_some && it.evicts_all_keys())).collect::<Vec<_>>(),
        )
        .name()
    }

    fn eviction(&mut self) -> String {
        format!("PUT /v1/eviction {}", json!({"policy": self.policy()}))
    }

    /// Only the quota and its policy may change during a run: the model has no quota, but it has the default TTL.
    fn namespace(&mut self) -> String {
        let mut body = json!({"prefix": NAMESPACE_PREFIX});
        if self.has("quota", 60) {
            body["quota"] = json!(format!("{}B", self.pick(&[150, 400]) * self.shards));
            self.has("policy", 60).then(|| body["policy"] = json!(self.policy()));
        }
        let ttl_ms = if self.has("short default", 50) { 700 } else { crate::names::LONG_TTL_MS };
        self.has("default TTL", 60).then(|| body["default_ttl"] = json!(format!("{ttl_ms}ms")));
        self.has("largest value", 30).then(|| body["max_value"] = json!("200B"));
        format!("PUT /v1/namespaces/n {body}")
    }

    fn bystanders_command(&mut self) -> String {
        if self.chance(30) {
            return self.pick(&BYSTANDERS_COMMANDS).to_owned();
        }
        let commands: Vec<_> =
            connection_commands().into_iter().filter(|(name, _)| !MODELLED.contains(name) && *name != "SYNC").collect();
        let command = |_| {
            let (name, synopsis) = self.pick(&commands);
            let mut words = draw_words(&parse_synopsis(&mut tokens(synopsis)), &mut self.random);
            // A synopsis does not say what follows a subcommand.
            let subcommands: Vec<_> = tokens(synopsis).filter(|it| is_keyword(it)).collect();
            if synopsis.contains("[...]") || synopsis.contains("[name]") {
                words = [self.pick(&subcommands), "arg", "arg"][..usize::from(self.pick(&[1_u8, 1, 2, 3]))].to_vec();
            }
            let words = words
                .iter()
                .map(|word| if is_keyword(word) { word } else { self.pick(&["1", "1", "a", "knews", "*"]) });
            [name].into_iter().chain(words).collect::<Vec<_>>().join(" ")
        };
        (0..3).map(command).collect::<Vec<_>>().join(" ; ")
    }

    fn operation(&mut self) -> String {
        let (node, shard) = (self.number(1..=self.nodes), self.number(0..=self.shards));
        let mut choices = Vec::new();
        if self.changes_members() {
            let (peer, node) =
                (format!("m{}:7401", self.number(self.nodes + 1..=self.nodes + 2)), self.number(1..=self.nodes + 1));
            let query =
                self.pick(&["", "", "", "", "?allow_eviction=true", "?reason=test", "?dry_run=true", "?plan=1"]);
            choices.extend([
                format!("POST /v1/cluster/nodes{query} {}", json!({"peer": peer})),
                format!("POST /v1/cluster/nodes{query} {}", json!({"peer": peer, "replaces": node})),
                format!("DELETE /v1/cluster/nodes/{node}{query}"),
                format!("DELETE /v1/cluster/nodes/{node}?with={}", node + 1),
                format!("POST /v1/cluster/nodes/{node}/{}{query}", self.pick(&["drain", "undrain"])),
                format!("POST /v1/cluster/stops {}", json!({"node": node})),
                format!("POST /v1/cluster/replicas{query} {}", json!({"replicas": self.pick(&[3, 5])})),
                format!("POST /v1/placement/{}{query}", self.pick(&["pause", "resume", "resume"])),
            ]);
        }
        if self.has("transfers", 20) {
            choices.push(format!("POST /v1/shards/{shard}/transfer-leader {}", json!({"to": node})));
            choices.push(format!("POST /v1/shards/{shard}/snapshot{}", self.pick(&["", "?erase=true"])));
        }
        if self.has("administration", 15) {
            choices.extend([self.administration(), self.administration()]);
        }
        if self.reshards() {
            let shard = self.number(1..=self.shards + 2);
            choices.extend([
                format!("POST /v1/shards/{shard}/split"),
                format!("POST /v1/shards/{shard}/merge {}", json!({"with": shard + 1})),
                format!("POST /v1/cluster/shards {}", json!({"auto": self.chance(70)})),
            ]);
        }
        self.pick(&choices)
    }

    fn administration(&mut self) -> String {
        let restore = [
            "start {\"backup\":1,\"revision\":1,\"holder\":1,\"is_renewal\":false}",
            "begin {\"backup\":1,\"bytes\":1,\"revision\":1}",
        ];
        let of_others = [
            "PUT /v1/roles/other {\"read\":[\"k\"]}",
            "DELETE /v1/roles/other",
            "POST /v1/users/other {\"roles\":[]}",
            "PUT /v1/users/other/acl {\"rules\":[\"on\",\">secret-of-other\",\"~k*\",\"+@all\"]}",
            "DELETE /v1/users/other",
            "POST /v1/users/other/tokens/main {}",
            "DELETE /v1/users/other/tokens/main",
        ];
        match self.number(0..=11) {
            0 | 1 if self.has_users() => self.role(),
            2 if self.has_users() => {
                "POST /v1/users/app {\"enabled\":false} ; POST /v1/users/app {\"enabled\":true}".to_owned()
            }
            3 | 4 if self.has_users() => self.pick(&of_others).to_owned(),
            5 | 6 if self.has_memory_max() => self.eviction(),
            7 | 8 if self.has("namespace", 25) => self.namespace(),
            9 => format!("POST /v1/restore/{} ; POST /v1/restore/abandon", self.pick(&restore)),
            10 => library(),
            _ => {
                let others = [
                    "POST /v1/cluster/finish-upgrade",
                    "POST /v1/cluster/init {\"nodes\":[\"m1:7401\"]}",
                    "POST /v1/backup/stored {\"taken_at_ms\":1800000000000}",
                    "POST /v1/jobs {\"kind\":\"backup\",\"place\":\"/b\",\"taken_at_ms\":1800000000000}",
                    "DELETE /v1/jobs/1",
                    "POST /v1/move/check {\"logins\":[],\"commands\":[\"get\",\"json.get\"]}",
                    "PUT /v1/namespaces/other {\"prefix\":\"z\"} ; DELETE /v1/namespaces/other",
                ];
                self.pick(&others).to_owned()
            }
        }
    }

    fn add_faults(&mut self) {
        let mut kinds: Vec<_> = FAULTS.into_iter().filter(|kind| self.has(kind, 25)).collect();
        kinds.push(self.pick(&FAULTS));
        // It stands for a dozen kinds.
        kinds.extend(["half-alive"; 2].into_iter().filter(|_| self.has("half-alive", 25)));
        kinds.extend(["lose-disk"; 3].into_iter().filter(|_| self.forms_by_itself() && 3 <= self.nodes));
        // Log time would start again from the wall clocks.
        kinds.retain(|kind| !(self.has_wrong_clocks() && *kind == "crash-all"));
        // Traps name the first shards.
        if self.has_registers() && !self.changes_members() && !self.reshards() {
            kinds.extend(if self.shards == 1 { ["trap"; 2] } else { ["trap", "trap-commit"] });
        }
        for _ in 0..if kinds.is_empty() { 0 } else { self.number(1..=2 + self.end_ms / 1_200) } {
            let (kind, at_ms) = (self.pick(&kinds), self.number(1..=self.end_ms));
            self.add_fault(at_ms, kind);
        }
    }

    fn add_fault(&mut self, at_ms: u64, kind: &str) {
        let machines = self.nodes + if self.changes_members() { 2 } else { 0 };
        let (machine, other) = (self.number(1..=machines), self.number(1..=machines));
        let arguments = match kind {
            "crash-all" | "ring" | "trap" | "trap-commit" => String::new(),
            "cut" | "sever" | "reset" => format!("{machine} {other}"),
            "slow-link" => format!("{machine} {other} {}", self.number(20..=400)),
            "slow-disk" => format!("{machine} {}", self.number(20..=400)),
            "fill-disk" => format!("{machine} {}", self.pick(&[0, 50_000, 300_000])),
            "half-alive" => {
                let (kind, amount) = draw_lasting_fault(&mut self.random);
                format!("{machine} {kind} {amount}")
            }
            "clock" => format!("{machine} {}", self.clock_error_ms()),
            _ => machine.to_string(),
        };
        self.add(at_ms, FAULT, &format!("{kind} {arguments}"));
        // A node takes some seconds to find itself unfit.
        let durations_ms =
            if kind == "half-alive" { [900, 1_800, 3_000, 4_500, 7_000] } else { [30, 300, 900, 1_800, 3_000] };
        let healed_ms = at_ms + self.pick(&durations_ms);
        self.add(healed_ms, FAULT, "heal");
    }
}

fn library() -> String {
    let code = format!(
        "#!lua name=library\nlocal function call(KEYS, ARGV) {FUNCTION_BODY} end redis.register_function('run', call) \
         redis.register_function{{function_name = 'read', callback = call, flags = {{'no-writes'}}}}"
    );
    format!("POST /v1/libraries `{}`", json!({"code": code}))
}
