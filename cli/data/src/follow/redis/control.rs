//! What a cut-over does to the servers of its source.
//!
//! A *write ban* makes a server want more replicas than it has, and lasts. The number tells for which cluster it was
//! set. A *pause* only spares clients that error while they are being moved. It is a short lease, so it ends by itself
//! if this process does.

#![expect(clippy::disallowed_methods, reason = "a real Redis lives in real time, and these threads may block")]

use std::io;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use steadfast_cli::command::redis_source::{RedisSourceConnection, RedisUrl, SourceReply};
use steadfast_client::api::units::duration_to_ms;

use super::source::{Info, ask, connect, field_of, text_of};

pub(super) const WRITE_BAN_SETTING: &str = "min-replicas-to-write";
/// The lowest number that is a write ban. Release 0.4 set it for every cluster, so it names none.
pub(super) const UNNAMED_WRITE_BAN: u32 = 1_000_000;
/// How to end a move if the source's writes cannot be banned or paused.
pub(super) const WITHOUT_CUT_OVER: &str = "stop the writers yourself, and run `steadfast cluster promote --force`";
const LAG_SETTING: &str = "min-replicas-max-lag";
/// How long a server may take to answer, for instance with a large value.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE_LEASE: Duration = Duration::from_secs(2);
const RENEWAL_INTERVAL: Duration = Duration::from_millis(250);

/// A server that is connected to again whenever it has closed the connection, as it does with an idle one.
pub(super) struct SourceServer {
    pub(super) url: RedisUrl,
    connection: Option<RedisSourceConnection>,
    /// The process that has first answered. Its address may lead elsewhere after the switch, and a restart may end its
    /// ban.
    run_id: Option<String>,
}

/// Keeps the writers of some masters waiting, until it is dropped or its time is up.
pub(super) struct Pause {
    /// Takes a new end. `None`: there is none.
    ends: Option<mpsc::Sender<Option<Instant>>>,
    keeper: Option<JoinHandle<()>>,
}

impl SourceServer {
    pub(super) fn new(url: RedisUrl) -> Self {
        Self { url, connection: None, run_id: None }
    }

    /// Returns the same server, for another thread.
    fn unconnected(&self) -> Self {
        Self { run_id: self.run_id.clone(), ..Self::new(self.url.clone()) }
    }

    /// Runs an exchange that may be repeated.
    pub(super) fn exchange<T>(&mut self, run: impl Fn(&mut RedisSourceConnection) -> io::Result<T>) -> io::Result<T> {
        if let Some(Ok(done)) = self.connection.as_mut().map(&run) {
            return Ok(done);
        }
        self.connection = None;
        let done = connect(&self.url).and_then(|mut connection| {
            connection.set_timeout(REPLY_TIMEOUT)?;
            let run_id = Info::ask(&mut connection, "server")?.get("run_id").unwrap_or_default().to_owned();
            if *self.run_id.get_or_insert_with(|| run_id.clone()) != run_id {
                return Err(io::Error::other("it has restarted, or another server has its address now"));
            }
            let done = run(&mut connection)?;
            self.connection = Some(connection);
            Ok(done)
        });
        done.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", self.url.name)))
    }

    pub(super) fn ask(&mut self, words: &[&str]) -> io::Result<SourceReply> {
        self.exchange(|connection| ask(connection, words))
    }

    pub(super) fn info(&mut self, section: &str) -> io::Result<Info> {
        self.exchange(|connection| Info::ask(connection, section))
    }

    fn setting(&mut self, name: &str) -> io::Result<String> {
        Ok(field_of(&self.ask(&["CONFIG", "GET", name])?, name).unwrap_or_default())
    }

    /// Returns the server's write ban, if it has one. A user who may not ask cannot have cut over.
    pub(super) fn write_ban(&mut self) -> io::Result<Option<u32>> {
        match self.setting(LAG_SETTING) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(None),
            Ok(lag) if lag == "0" => Ok(None),
            lag => lag.and_then(|_| self.setting(WRITE_BAN_SETTING)).map(|it| as_write_ban(&it)),
        }
    }

    /// Checks that the user may ban the server's writes. Returns the value of [`WRITE_BAN_SETTING`] that would undo
    /// that.
    pub(super) fn check_can_ban_writes(&mut self) -> io::Result<String> {
        // Writing the ban's own setting back could undo what another cut-over has just set.
        let lag = self.setting(LAG_SETTING)?;
        self.ask(&["CONFIG", "SET", LAG_SETTING, &lag])?;
        self.setting(WRITE_BAN_SETTING).map(|it| if as_write_ban(&it).is_some() { "0".to_owned() } else { it })
    }

    pub(super) fn ban_writes(&mut self, write_ban: u32) -> io::Result<()> {
        self.ask(&["CONFIG", "SET", WRITE_BAN_SETTING, &write_ban.to_string()])?;
        // With a lag of 0, Redis does not heed the number of replicas.
        if self.setting(LAG_SETTING)? == "0" {
            self.ask(&["CONFIG", "SET", LAG_SETTING, "10"])?;
        }
        Ok(())
    }

    /// Writes the server's settings to its file, so that a write ban outlasts a restart.
    pub(super) fn save_settings(&mut self) -> io::Result<()> {
        self.ask(&["CONFIG", "REWRITE"]).map(drop)
    }

    /// Returns the replicas that a failover could make masters. A replicator has no port.
    pub(super) fn replicas(&mut self) -> io::Result<Vec<Self>> {
        let info = self.info("replication")?;
        let address = |text: &str| {
            let field = |name| text.split(',').find_map(|field| field.strip_prefix(name));
            Some(self.url.at(field("ip=")?, field("port=")?.parse().ok().filter(|port| *port != 0)?))
        };
        Ok((0..).map_while(|number| info.get(&format!("slave{number}"))).filter_map(address).map(Self::new).collect())
    }

    /// Checks that the server at the address that a master has named is its replica. Behind NAT, it may be any other.
    pub(super) fn check_replicates(&mut self, master: &Info) -> io::Result<()> {
        let own = self.info("replication")?;
        if own.get("role") == Some("master") || own.get("master_replid") != master.get("master_replid") {
            return Err(io::Error::other(format!("from here, its address {} leads to another server", self.url.name)));
        }
        self.check_can_ban_writes().map(drop)
    }

    pub(super) fn list_clients(&mut self, kind: &str) -> io::Result<String> {
        Ok(text_of(&self.ask(&["CLIENT", "LIST", "TYPE", kind])?).unwrap_or_default())
    }

    fn client_ids(&mut self, kind: &str, is_meant: impl Fn(&str) -> bool) -> io::Result<Vec<String>> {
        let clients = self.list_clients(kind)?;
        let meant = clients.lines().filter(|client| is_meant(client));
        Ok(meant.filter_map(|client| Some(client.split(' ').next()?.strip_prefix("id=")?.to_owned())).collect())
    }

    pub(super) fn has_sentinels(&mut self) -> io::Result<bool> {
        Ok(!self.client_ids("pubsub", is_sentinel)?.is_empty())
    }

    fn disconnect(&mut self, kind: &str, is_meant: impl Fn(&str) -> bool) -> io::Result<()> {
        self.client_ids(kind, is_meant)?.iter().try_for_each(|id| self.ask(&["CLIENT", "KILL", "ID", id]).map(drop))
    }

    /// Sentinels keep their connections, or they would count the time without one against the master.
    pub(super) fn disconnect_clients(&mut self) -> io::Result<()> {
        let has_sentinels = self.has_sentinels()?;
        for kind in ["normal", "pubsub"] {
            if has_sentinels {
                self.disconnect(kind, |client| !is_sentinel(client))?;
            } else {
                self.ask(&["CLIENT", "KILL", "TYPE", kind])?;
            }
        }
        Ok(())
    }

    /// Redis keeps a pause that ends later.
    pub(super) fn pause_until(&mut self, end: Option<Instant>) -> io::Result<()> {
        let lease = end.map_or(PAUSE_LEASE, |end| PAUSE_LEASE.min(end - Instant::now()));
        if lease.is_zero() {
            return Ok(());
        }
        self.ask(&["CLIENT", "PAUSE", &duration_to_ms(lease).to_string(), "WRITE"]).map(drop)
    }
}

/// Returns the write ban of a cut-over to the cluster with this id.
pub(super) fn write_ban_for(cluster: &str) -> u32 {
    UNNAMED_WRITE_BAN
        + cluster.get(..7).and_then(|digits| u32::from_str_radix(digits, 16).ok()).map_or(0, |number| number + 1)
}

fn as_write_ban(setting: &str) -> Option<u32> {
    setting.parse().ok().filter(|replicas| UNNAMED_WRITE_BAN <= *replicas)
}

fn is_sentinel(client: &str) -> bool {
    client.contains(" name=sentinel-")
}

impl Pause {
    pub(super) fn begin<'a>(masters: impl Iterator<Item = &'a SourceServer>, end: Instant) -> io::Result<Self> {
        let mut masters: Vec<_> = masters.map(SourceServer::unconnected).collect();
        let mut end = Some(end);
        masters
            .iter_mut()
            .try_for_each(|master| master.pause_until(end))
            .map_err(|error| io::Error::other(format!("{error}; before Redis 6.2, {WITHOUT_CUT_OVER}")))?;
        let (ends, later_ends) = mpsc::channel();
        // A pause that ends early or late loses nothing, and the cut-over's own questions show why.
        let keeper = std::thread::spawn(move || {
            loop {
                match later_ends.recv_timeout(RENEWAL_INTERVAL) {
                    Ok(later) => end = later,
                    Err(RecvTimeoutError::Timeout) => masters.iter_mut().for_each(|it| drop(it.pause_until(end))),
                    Err(RecvTimeoutError::Disconnected) => break,
                }
            }
            masters.iter_mut().for_each(|it| drop(it.ask(&["CLIENT", "UNPAUSE"])));
        });
        Ok(Self { ends: Some(ends), keeper: Some(keeper) })
    }

    pub(super) fn keep_until_dropped(&self) {
        self.ends.iter().for_each(|ends| ends.send(None).expect("the keeper waits for the drop"));
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        self.ends = None;
        if let Some(keeper) = self.keeper.take() {
            keeper.join().expect("the keeper has not panicked");
        }
    }
}
