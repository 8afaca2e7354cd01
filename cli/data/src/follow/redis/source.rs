//! The Redis that is followed: one server, the master that Sentinel names, or the masters of a Redis Cluster.

use std::io;
use std::time::Duration;

pub(super) use steadfast_cli::command::redis_masters::{Master, items_of, text_of};
use steadfast_cli::command::redis_masters::{address_in, cluster_masters};
use steadfast_cli::command::redis_source::{RedisSourceConnection, RedisUrl, SourceReply};
use steadfast_cli::output::escape::escape_line;

/// How long a server may take to say who is master, or how far it is.
pub(super) const QUESTION_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub(super) struct RedisSource {
    kind: SourceKind,
    /// The servers that know the masters. The last one that answered comes first.
    seeds: Vec<RedisUrl>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum SourceKind {
    Standalone,
    Sentinel { master: String },
    Cluster,
}

/// The fields of `INFO`.
#[derive(Debug)]
pub(super) struct Info(String);

impl Info {
    pub(super) fn ask(connection: &mut RedisSourceConnection, section: &str) -> io::Result<Self> {
        text_of(&ask(connection, &["INFO", section])?).map(Self).ok_or_else(|| unexpected("INFO"))
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
    }

    pub(super) fn mode(&self) -> Option<&str> {
        self.get("redis_mode").or_else(|| self.get("server_mode"))
    }

    pub(super) fn number(&self, name: &str) -> Option<u64> {
        self.get(name)?.parse().ok()
    }

    /// Returns how far the server is below its `maxmemory`, if it has one.
    pub(super) fn free_bytes(&self) -> Option<u64> {
        let counted = self.number("used_memory")?.saturating_sub(self.number("mem_not_counted_for_evict").unwrap_or(0));
        Some(self.number("maxmemory").filter(|max| 0 < *max)?.saturating_sub(counted))
    }

    /// Whether a stream with this id is the beginning of the server's own, up to `offset`.
    pub(super) fn has_history(&self, replication_id: &str, offset: u64) -> bool {
        let is_before_fork = Some(offset) < self.number("second_repl_offset");
        self.get("master_replid") == Some(replication_id)
            || self.get("master_replid2") == Some(replication_id) && is_before_fork
    }

    /// Whether the server would answer a `PSYNC` from this place with a fork, for a copy that nobody has asked for.
    pub(super) fn cannot_continue(&self, replication_id: &str, offset: u64) -> bool {
        let is_starting = self.number("loading") == Some(1) || self.get("master_link_status") == Some("down");
        let Some(first_kept) = self.number("repl_backlog_first_byte_offset").filter(|_| !is_starting) else {
            return false;
        };
        let has_backlog = self.number("repl_backlog_active") == Some(1) && first_kept <= offset + 1;
        !has_backlog || !self.has_history(replication_id, offset)
    }

    /// Returns the release of Redis that the server is, or behaves as.
    pub(super) fn version(&self) -> [u32; 3] {
        let mut numbers = self.get("redis_version").unwrap_or_default().split('.');
        [(); 3].map(|()| numbers.next().and_then(|it| it.parse().ok()).unwrap_or(0))
    }

    /// Returns the names of the commands that the server has run since its statistics were reset.
    pub(super) fn called_commands(&self) -> impl Iterator<Item = &str> {
        let counted = self.0.lines().filter_map(|line| line.strip_prefix("cmdstat_")?.split_once(":calls="));
        counted.filter(|(_, counts)| !counts.starts_with("0,")).map(|(name, _)| name)
    }

    /// Returns how many keys have a TTL.
    pub(super) fn expiring_key_count(&self) -> u64 {
        let count =
            |line: &str| line.strip_prefix("db")?.split_once(",expires=")?.1.split(',').next()?.parse::<u64>().ok();
        self.0.lines().filter_map(count).sum()
    }

    /// Returns the number of keys in each database that has some.
    pub(super) fn key_counts(&self) -> impl Iterator<Item = (u64, u64)> {
        self.0.lines().filter_map(|line| {
            let (database, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
            database.parse().ok().zip(rest.split(',').next()?.parse().ok())
        })
    }
}

/// Connects and logs in. Sentinels and masters may have different passwords, or either of them none.
pub(super) fn connect(url: &RedisUrl) -> io::Result<RedisSourceConnection> {
    let mut connection = RedisSourceConnection::open(url)?;
    connection.set_timeout(QUESTION_TIMEOUT)?;
    if let Some(said) = connection.log_in(url)?
        && !said.contains("without any password configured")
        && !url.other_logins().iter().any(|other| matches!(connection.log_in(other), Ok(None)))
        && !Info::ask(&mut connection, "server").is_ok_and(|info| info.mode() == Some("sentinel"))
    {
        return Err(refusal("AUTH", &said));
    }
    Ok(connection)
}

/// Sends a command. A server's refusal is an error of the kind `PermissionDenied`.
pub(super) fn ask(connection: &mut RedisSourceConnection, words: &[&str]) -> io::Result<SourceReply> {
    match connection.ask(&Vec::from_iter(words.iter().map(|word| word.as_bytes())))? {
        SourceReply::Error(said) => Err(refusal(words[0], &said)),
        reply @ (SourceReply::String(_) | SourceReply::Integer(_) | SourceReply::Array(_) | SourceReply::Nil) => {
            Ok(reply)
        }
    }
}

pub(super) fn refusal(command: &str, said: &str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, format!("it refuses {command}: {}", escape_line(said.as_bytes())))
}

pub(super) fn unexpected(command: &str) -> io::Error {
    io::Error::other(format!("its reply to {command} is not one of Redis"))
}

/// Returns a field of a reply that lists names and values.
pub(super) fn field_of(reply: &SourceReply, name: &str) -> Option<String> {
    let (pairs, _) = items_of(reply).as_chunks();
    pairs.iter().find(|[its, _]| text_of(its).as_deref() == Some(name)).and_then(|[_, value]| text_of(value))
}

impl RedisSource {
    /// Asks a server what it is. `master` chooses among those of a Sentinel.
    pub(super) fn discover(url: &RedisUrl, master: Option<&str>) -> io::Result<Self> {
        let mut connection = connect(url)?;
        let info = Info::ask(&mut connection, "server")?;
        let mut seeds = vec![url.clone()];
        let kind = match info.mode() {
            Some("sentinel") => {
                let master = choose_master(&mut connection, master)?;
                let others = ask(&mut connection, &["SENTINEL", "SENTINELS", &master])?;
                let at = |it: &SourceReply| Some(url.at(&field_of(it, "ip")?, field_of(it, "port")?.parse().ok()?));
                seeds.extend(items_of(&others).iter().filter_map(at));
                SourceKind::Sentinel { master }
            }
            _ if master.is_some() => return Err(io::Error::other("it is no Sentinel, so it takes no --master")),
            Some("cluster") => SourceKind::Cluster,
            _ => SourceKind::Standalone,
        };
        Ok(Self { kind, seeds })
    }

    /// Whether another server can become a master.
    pub(super) fn can_fail_over(&self) -> bool {
        self.kind != SourceKind::Standalone
    }

    /// Returns after how long a silence the quickest of the Sentinels that answer takes the master for dead.
    pub(super) fn down_after(&self) -> Option<Duration> {
        let SourceKind::Sentinel { master } = &self.kind else { return None };
        let ask_one = |seed| {
            let reply = ask(&mut connect(seed).ok()?, &["SENTINEL", "MASTER", master]).ok()?;
            field_of(&reply, "down-after-milliseconds")?.parse().ok()
        };
        self.seeds.iter().filter_map(ask_one).min().map(Duration::from_millis)
    }

    /// Returns the masters as they are now, ordered by their slots.
    pub(super) fn masters(&mut self) -> io::Result<Vec<Master>> {
        let mut found = Err(io::Error::other("no server is known"));
        for _ in 0..self.seeds.len() {
            found = self.ask_first_seed();
            if found.is_ok() {
                break;
            }
            self.seeds.rotate_left(1);
        }
        found
    }

    /// Returns the masters of a Redis Cluster, unless one is giving a slot away.
    pub(super) fn masters_at_rest(&mut self) -> io::Result<Vec<Master>> {
        let masters = self.masters()?;
        for master in &masters {
            if text_of(&ask(&mut connect(&master.url)?, &["CLUSTER", "NODES"])?).is_some_and(|it| it.contains("->-")) {
                return Err(io::Error::other(format!("a slot of {} is moving", master.url.name)));
            }
        }
        Ok(masters)
    }

    fn ask_first_seed(&mut self) -> io::Result<Vec<Master>> {
        let seed = self.seeds[0].clone();
        let url = match &self.kind {
            SourceKind::Standalone => seed,
            SourceKind::Sentinel { master } => {
                let reply = ask(&mut connect(&seed)?, &["SENTINEL", "GET-MASTER-ADDR-BY-NAME", master])?;
                address_in(&seed, &reply).ok_or_else(|| unexpected("SENTINEL"))?
            }
            SourceKind::Cluster => {
                let reply = ask(&mut connect(&seed)?, &["CLUSTER", "SLOTS"])?;
                for node in items_of(&reply).iter().flat_map(|range| items_of(range).iter().skip(2)) {
                    self.seeds.extend(address_in(&seed, node).filter(|url| !self.seeds.contains(url)));
                }
                return cluster_masters(&seed, &reply)
                    .ok_or_else(|| io::Error::other("not all of its slots have a master"));
            }
        };
        Ok(vec![Master { url, slots: Vec::new() }])
    }
}

fn choose_master(sentinel: &mut RedisSourceConnection, wanted: Option<&str>) -> io::Result<String> {
    let names: Vec<_> =
        items_of(&ask(sentinel, &["SENTINEL", "MASTERS"])?).iter().filter_map(|it| field_of(it, "name")).collect();
    match (wanted, &names[..]) {
        (Some(wanted), _) if names.iter().any(|name| name == wanted) => Ok(wanted.to_owned()),
        (None, [only]) => Ok(only.clone()),
        _ => Err(io::Error::other(format!("it is a Sentinel, so name one of its masters with --master: {names:?}"))),
    }
}
