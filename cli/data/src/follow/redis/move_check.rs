//! Finds what the clients of a Redis would miss in the cluster, and whether a cut-over can run. It changes neither side.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};

use steadfast_cli::command::acl_lines::AclUser;
use steadfast_cli::command::redis_source::{RedisUrl, SourceReply, encode_command};
use steadfast_cli::output::move_check::MoveFinding;
use steadfast_client::api::cluster::POLICIES;
use steadfast_client::api::moves::{CheckMoveRequest, LoginVerdict, MoveTarget, RedisLogin};
use steadfast_client::api::units::format_size;
use steadfast_client::{Client, ClientError};
use steadfast_service::admin::follow::NodeMemoryParts;
use steadfast_service::events::pubsub::notifications::NotifyFlags;

use super::consumers::is_pop;
use super::control::WITHOUT_CUT_OVER;
use super::source::{Info, Master, ask, connect, field_of};
use crate::load::cluster::TargetCluster;

/// What a cut-over sends, with the right that each needs. Redis checks the right before it objects to the last word.
const PROBES: [(&str, &[&str]); 13] = [
    ("+config", &["CONFIG", "GET", "no-such-setting"]),
    ("+config", &["CONFIG", "SET", "no-such-setting", "none"]),
    ("+client", &["CLIENT", "PAUSE", "none"]),
    ("+client", &["CLIENT", "LIST", "TYPE", "none"]),
    ("+client", &["CLIENT", "KILL", "TYPE", "none"]),
    ("+select", &["SELECT", "0"]),
    ("+time", &["TIME"]),
    ("+@read", &["SCAN", "none"]),
    ("+@read ~*", &["DUMP", "steadfast-no-such-key"]),
    ("+@read ~*", &["TYPE", "steadfast-no-such-key"]),
    ("+@read ~*", &["PTTL", "steadfast-no-such-key"]),
    ("+@read ~*", &["EXISTS", "steadfast-no-such-key"]),
    ("+memory", &["MEMORY", "USAGE", "steadfast-no-such-key"]),
];
/// The commands that only replicas, Sentinels and operators send, so that no application misses them.
const OPERATORS_COMMANDS: [&str; 22] = [
    "bgrewriteaof",
    "bgsave",
    "client|kill",
    "client|pause",
    "client|unpause",
    "cluster",
    "config|rewrite",
    "debug",
    "failover",
    "latency",
    "migrate",
    "module",
    "monitor",
    "psync",
    "replconf",
    "replicaof",
    "restore-asking",
    "save",
    "shutdown",
    "slaveof",
    "slowlog",
    "sync",
];

/// The topics of the gaps that a cut-over goes on with only if they are accepted.
pub(super) const ACCEPTABLE_GAPS: [&str; 9] =
    ["logins", "port", "TLS", "eviction", "notifications", "room", "commands", RESTART, REPLICAS];
/// The gap of a Redis that would forget its write ban.
pub(super) const RESTART: &str = "restart";
/// The gap of a replica whose writes cannot be banned.
pub(super) const REPLICAS: &str = "replicas";
pub(super) const RESTART_ADVICE: &str =
    "give Redis a configuration file that it may write; or see to it that Redis is not started again";

/// What the masters say of themselves. They are taken to have the settings of the first.
#[derive(Debug)]
pub(super) struct SourceFacts {
    url: RedisUrl,
    infos: Vec<Info>,
    /// The error says why Redis does not list them.
    users: Result<Vec<AclUser>, String>,
    notify_letters: Option<String>,
    missing_rights: BTreeSet<&'static str>,
    renamed_commands: BTreeSet<&'static str>,
}

impl SourceFacts {
    /// It blocks.
    pub(super) fn ask(masters: &[Master]) -> io::Result<Self> {
        let infos = masters.iter().map(|it| Info::ask(&mut connect(&it.url)?, "all")).collect::<io::Result<_>>()?;
        let url = masters[0].url.clone();
        let mut connection = connect(&url)?;
        let (mut missing_rights, mut renamed_commands) = (BTreeSet::new(), BTreeSet::new());
        let mut probes = Vec::new();
        for (_, words) in PROBES {
            encode_command(&mut probes, &Vec::from_iter(words.iter().map(|word| word.as_bytes())));
        }
        connection.send(&probes)?;
        for (right, words) in PROBES {
            match connection.read_reply()? {
                SourceReply::Error(said) if said.starts_with("NOPERM") => missing_rights.extend(right.split(' ')),
                SourceReply::Error(said) if said.starts_with("ERR unknown command") => {
                    renamed_commands.extend([words[0]])
                }
                SourceReply::Error(_)
                | SourceReply::String(_)
                | SourceReply::Integer(_)
                | SourceReply::Array(_)
                | SourceReply::Nil => {}
            }
        }
        let notify = ask(&mut connection, &["CONFIG", "GET", "notify-keyspace-events"]).ok();
        let notify_letters = notify.and_then(|reply| field_of(&reply, "notify-keyspace-events"));
        Ok(Self {
            url,
            infos,
            users: AclUser::list(&mut connection)?,
            notify_letters,
            missing_rights,
            renamed_commands,
        })
    }

    pub(super) async fn compare_with(&self, client: &Client) -> Result<Vec<MoveFinding>, ClientError> {
        let request = CheckMoveRequest { logins: self.logins(), commands: self.commands() };
        let target = client.check_move(&request).await?;
        let nodes = TargetCluster::new(client.clone()).memory_parts().await.unwrap_or_default();
        let mut findings = self.compare(&request.logins, &target, &nodes);
        findings.push(self.judge_cut_over());
        if self.infos.iter().any(|it| it.get("config_file") == Some("")) {
            let what = "Redis has no configuration file, so it would take writes again after a restart";
            findings.push(MoveFinding::gap(RESTART, what, RESTART_ADVICE));
        }
        findings.extend(judge_consumers(&request.commands));
        Ok(findings)
    }

    fn compare(&self, logins: &[RedisLogin], target: &MoveTarget, nodes: &[NodeMemoryParts]) -> Vec<MoveFinding> {
        let others = [
            self.judge_port(target),
            self.judge_eviction(target),
            self.judge_notifications(target),
            self.judge_room(target, nodes),
            judge_commands(target),
        ];
        self.judge_logins(logins, target).into_iter().chain(others).collect()
    }

    fn enabled_users(&self) -> impl Iterator<Item = &AclUser> {
        self.users.iter().flatten().filter(|it| it.is_enabled())
    }

    fn logins(&self) -> Vec<RedisLogin> {
        let own = self.url.login();
        let password_of = |name: &str| own.clone().filter(|(user, _)| user == name).map(|(_, password)| password);
        if self.users.is_err() {
            return Vec::from_iter(own.map(|(user, password)| RedisLogin {
                user,
                hashes: Vec::new(),
                password: Some(password),
            }));
        }
        let with_passwords = self.enabled_users().filter(|it| !it.hashes().is_empty());
        with_passwords
            .map(|it| RedisLogin { user: it.name.clone(), hashes: it.hashes(), password: password_of(&it.name) })
            .collect()
    }

    fn commands(&self) -> Vec<String> {
        let called = self.infos.iter().flat_map(Info::called_commands);
        let is_of_operators =
            |name: &&str| OPERATORS_COMMANDS.iter().any(|it| it == name || name.split('|').next() == Some(it));
        Vec::from_iter(BTreeSet::from_iter(called.filter(|name| !is_of_operators(name)).map(str::to_owned)))
    }

    fn judge_logins(&self, logins: &[RedisLogin], target: &MoveTarget) -> Vec<MoveFinding> {
        let names_with = |verdict| {
            let judged = logins.iter().zip(&target.logins).filter(|(_, it)| **it == verdict);
            Some(Vec::from_iter(judged.map(|(login, _)| &login.user[..])).join(", ")).filter(|it| !it.is_empty())
        };
        let import = match self.users {
            Ok(_) => format!("steadfast user import {}", self.url.as_argument()),
            Err(_) => "`CONFIG SET requirepass PASSWORD` or `ACL SETUSER` at the cluster's Redis port".to_owned(),
        };
        let is_open = self.enabled_users().any(AclUser::needs_no_password) || self.url.login().is_none();
        let findings = Vec::from_iter(
            [
                names_with(LoginVerdict::Refused).map(|names| MoveFinding::gap("logins", format!("the cluster would refuse the password of: {names}"), &import)),
                names_with(LoginVerdict::Unknown).map(|names| MoveFinding::unknown("logins", format!("the cluster may have another password for: {names}"), &import)),
                self.users.as_ref().err().map(|why| MoveFinding::unknown("logins", format!("Redis does not list its users: {why}"), "allow this user +acl|list")),
                (is_open && target.login_required).then(|| MoveFinding::gap(
                    "logins",
                    "Redis takes clients without a password, and the cluster does not",
                    "give those clients a login, such as one that `CONFIG SET requirepass PASSWORD` makes at the cluster",
                )),
                (!is_open && !target.login_required).then(|| MoveFinding::gap(
                    "logins",
                    "Redis wants a password, and the cluster lets anybody in",
                    "start the nodes with --token-file",
                )),
            ]
            .into_iter()
            .flatten(),
        );
        if findings.is_empty() {
            vec![MoveFinding::fine("logins", "the clients can log in as they do")]
        } else {
            findings
        }
    }

    /// The clients are taken to connect as this command does.
    fn judge_port(&self, target: &MoveTarget) -> MoveFinding {
        let setting = |name: &str| target.settings.get(name).map_or("", String::as_str);
        let has_tls = !setting("tls_cert").is_empty();
        let takes_plain = !has_tls || setting("tls_optional") == "true";
        let (port, flag) = if self.infos[0].mode() == Some("cluster") {
            ("redis_cluster", "--redis-cluster")
        } else {
            ("redis", "--redis")
        };
        let gap = |what: &str, next: &str| MoveFinding::gap("TLS", what, next);
        match self.url.has_tls() {
            _ if setting(port).is_empty() && setting("redis_socket").is_empty() => MoveFinding::gap(
                "port",
                "the cluster has no port for these clients",
                format!("start the nodes with {flag} HOST:PORT"),
            ),
            true if !has_tls => {
                gap("Redis has TLS, and the cluster has none", "start the nodes with --tls-cert and --tls-ca")
            }
            false if !takes_plain => gap(
                "Redis is reached without TLS, which the cluster demands",
                "give the clients rediss:// and the cluster's CA, or start the nodes with --tls-optional",
            ),
            true if setting("tls_client_certs") == "true" && !self.url.has_client_certificate() => {
                gap("the cluster wants client certificates, and Redis does not", "steadfast certs --client NAME")
            }
            true => MoveFinding::fine("TLS", "both have it; the clients must trust the cluster's CA"),
            false => MoveFinding::fine("TLS", "the clients need none"),
        }
    }

    fn judge_eviction(&self, target: &MoveTarget) -> MoveFinding {
        let has_limit = Some(0) < self.infos[0].number("maxmemory");
        let theirs = self.infos[0].get("maxmemory_policy").filter(|_| has_limit).unwrap_or("noeviction");
        let ours = &target.eviction_policy;
        let what = format!("Redis's policy is {theirs}, and the cluster's {ours}");
        let effect = match (theirs.split('-').next(), ours.split('-').next()) {
            (theirs, ours) if theirs == ours => return MoveFinding::fine("eviction", what),
            (_, Some("noeviction")) | (Some("allkeys"), _) => "it may refuse writes",
            _ => "it evicts keys that Redis keeps",
        };
        // Redis has policies that the cluster lacks.
        let nearest = if POLICIES.contains(&theirs) {
            theirs.to_owned()
        } else {
            format!("{}-lru", theirs.split('-').next().unwrap_or_default())
        };
        MoveFinding::gap(
            "eviction",
            format!("{what}: once full, {effect}"),
            format!("steadfast cluster eviction {nearest}"),
        )
    }

    fn judge_notifications(&self, target: &MoveTarget) -> MoveFinding {
        let topic = "notifications";
        let Some(theirs) = &self.notify_letters else {
            return MoveFinding::unknown(
                topic,
                "Redis does not tell its notify-keyspace-events",
                "if it has any, `CONFIG SET` them at the cluster",
            );
        };
        let flags = |letters: &str| NotifyFlags::parse(letters.as_bytes()).ok();
        let (known, lacking): (String, String) =
            theirs.chars().partition(|letter| flags(&letter.to_string()).is_some());
        let ours = &target.notify_keyspace_events;
        let both = flags(&format!("{ours}{known}")).unwrap_or_default();
        let what = format!("notify-keyspace-events is {theirs:?} in Redis, and {ours:?} in the cluster");
        if Some(both) != flags(ours) {
            MoveFinding::gap(
                topic,
                what,
                format!("`CONFIG SET notify-keyspace-events {both}` at the cluster's Redis port"),
            )
        } else if !lacking.is_empty() {
            MoveFinding::gap(
                topic,
                format!("{what}, which has no class {lacking:?}"),
                "make sure that no client needs those events",
            )
        } else {
            MoveFinding::fine(topic, what)
        }
    }

    fn judge_room(&self, target: &MoveTarget, nodes: &[NodeMemoryParts]) -> MoveFinding {
        let of_keys = |info: &Info| {
            let others = ["used_memory_startup", "mem_replication_backlog", "mem_clients_normal", "mem_clients_slaves"];
            others
                .iter()
                .filter_map(|name| info.number(name))
                .fold(info.number("used_memory").unwrap_or(0), u64::saturating_sub)
        };
        let bytes = self.infos.iter().map(of_keys).sum();
        let room =
            target.capacity_bytes.map_or_else(|| "no limit".to_owned(), |it| format!("room for {}", format_size(it)));
        let what = format!("Redis holds about {}, and the cluster has {room}", format_size(bytes));
        if target.capacity_bytes.is_some_and(|capacity| capacity < bytes) {
            return MoveFinding::gap("room", what, "raise the nodes' memory_limit or memory_max, or add nodes");
        }
        // The capacity includes what a cache borrows, which it does only for keys that it may evict.
        let capacity = target.capacity_bytes.filter(|_| target.eviction_policy.starts_with("volatile"));
        let without_loan = |it: &NodeMemoryParts| scale(capacity?, it.own_bytes, it.own_bytes + it.lendable_bytes);
        let keys: u64 = self.infos.iter().flat_map(Info::key_counts).map(|(_, keys)| keys).sum();
        let lasting_keys = keys.saturating_sub(self.infos.iter().map(Info::expiring_key_count).sum());
        if let Some(own_bytes) = nodes.iter().filter_map(without_loan).min()
            && let Some(lasting_bytes) = scale(bytes, lasting_keys, keys).filter(|it| own_bytes < *it)
        {
            let (lasting, room) = (format_size(lasting_bytes), format_size(own_bytes));
            let what =
                format!("Redis holds about {lasting} without a TTL, and the cluster has room for {room} of such keys");
            return MoveFinding::gap("room", what, "raise the nodes' memory_limit or memory_max, or add nodes");
        }
        MoveFinding::fine("room", what)
    }

    fn judge_cut_over(&self) -> MoveFinding {
        let gap = |what: String, next: &str| MoveFinding::gap("cut-over", what, next);
        let list = |words: &BTreeSet<&str>| Vec::from_iter(words.iter().copied()).join(" ");
        let info = &self.infos[0];
        if info.get("master_host").is_some() {
            gap("this Redis is a replica, and cannot stop the writers".to_owned(), "name its master")
        } else if !self.renamed_commands.is_empty() {
            gap(
                format!("it needs commands that Redis has renamed or removed: {}", list(&self.renamed_commands)),
                WITHOUT_CUT_OVER,
            )
        } else if info.version() < [6, 2, 0]
            || info.version() < [6, 2, 7] && info.number("number_of_cached_scripts") != Some(0)
        {
            gap("this Redis is too old to pause all its writers".to_owned(), WITHOUT_CUT_OVER)
        } else if !self.missing_rights.is_empty() {
            let user = self.url.login().map_or_else(|| "default".to_owned(), |(user, _)| user);
            gap(
                format!("the Redis user {user} lacks rights"),
                &format!("`ACL SETUSER {user} {}` at Redis", list(&self.missing_rights)),
            )
        } else {
            MoveFinding::fine("cut-over", "Redis has the commands for it, and this user the rights")
        }
    }
}

/// Returns `bytes * part / whole`. `None`: `whole` is 0.
fn scale(bytes: u64, part: u64, whole: u64) -> Option<u64> {
    (u128::from(bytes) * u128::from(part)).checked_div(whole.into())?.try_into().ok()
}

fn judge_commands(target: &MoveTarget) -> MoveFinding {
    if target.missing_commands.is_empty() {
        return MoveFinding::fine("commands", "the cluster has all that are in Redis's statistics");
    }
    let what = format!("Redis has run commands that the cluster lacks: {}", target.missing_commands.join(", "));
    MoveFinding::gap(
        "commands",
        what,
        "change what sends them; after `CONFIG RESETSTAT` at Redis, only new calls count",
    )
}

/// Says that a cut-over may have to wait for consumers, while there is time to plan their stop.
fn judge_consumers(commands: &[String]) -> Option<MoveFinding> {
    let pops = Vec::from_iter(commands.iter().map(String::as_str).filter(|name| is_pop(name))).join(", ");
    (!pops.is_empty()).then(|| {
        MoveFinding::risk(
            "consumers",
            format!("Redis has run {pops}, and a cut-over is refused while a popped job may be unrecorded"),
            "stop the workers of queues for the cut-over; the producers may go on",
        )
    })
}

/// Checks the command of `--switch` without running it: its syntax, and its program if it has only one.
pub(super) fn judge_switch(command: &str) -> io::Result<MoveFinding> {
    let succeeds =
        |words: &[&str]| Command::new("sh").args(words).stdin(Stdio::null()).output().map(|it| it.status.success());
    if !succeeds(&["-n", "-c", command])? {
        return Ok(MoveFinding::gap("switch", "the command of --switch is no valid command of sh", "correct it"));
    }
    let is_plain = |word: &&str| word.chars().all(|it| it.is_alphanumeric() || "/._-+".contains(it));
    let Some(program) =
        command.split_whitespace().next().filter(|it| is_plain(it) && !command.contains([';', '|', '&', '\n']))
    else {
        return Ok(MoveFinding::fine("switch", "its syntax is valid"));
    };
    let can_run = if program.contains('/') {
        std::fs::metadata(program).is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0)
    } else {
        succeeds(&["-c", "command -v -- \"$0\"", program])?
    };
    Ok(if can_run {
        MoveFinding::fine("switch", format!("{program} can be run"))
    } else {
        MoveFinding::gap(
            "switch",
            format!("the program of --switch, {program}, is missing or not executable"),
            "correct its path, or run chmod +x on it",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_switch_command_is_refused_only_if_it_cannot_work() {
        for (command, is_gap) in [
            ("true", false),
            ("/bin/sh -c true", false),
            ("A=1 $SCRIPT", false),
            ("./missing.sh || true", false),
            ("./missing.sh now", true),
            ("no-such-program", true),
            ("/etc/passwd", true),
            ("echo 'open", true),
        ] {
            assert_eq!(judge_switch(command).unwrap().is_gap(), is_gap, "{command}");
        }
    }
}
