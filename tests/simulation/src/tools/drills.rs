//! What an operator does with the tools, and what must hold afterwards. A violation is a panic.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use steadfast_testkit::resp::encode_command;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use super::process::ToolHost;
use super::site::{Contents, Site, words_of};
use super::workload::{self, CONSTANT_ITEMS};
use crate::value::Value;

/// How long a copy may take to catch up, while its tool is killed again and again.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(300);
const STREAM_TO_STANDBY: [&str; 5] = ["stream", "--to", "http://second", "--every", "1s"];

pub(super) struct Drill {
    random: Xoshiro256PlusPlus,
    /// Without faults, each cluster is one node, and only `killed_at` disturbs a command.
    has_faults: bool,
    /// At which of its requests a restore or a promotion is killed.
    pub(super) killed_at: Option<usize>,
    pub(super) was_killed: bool,
    began: Instant,
    folder: TempDir,
    /// What the first cluster has held, from its first day on.
    states: Vec<Contents>,
}

impl Drill {
    pub(super) fn new(seed: u64, has_faults: bool) -> Self {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        let killed_at = Some(random.random_range(0..20));
        let folder = tempfile::tempdir().expect("there is room");
        Self { random, has_faults, killed_at, was_killed: false, began: Instant::now(), folder, states: Vec::new() }
    }

    pub(super) async fn whole_restore(&mut self) {
        let (_, backup) = self.backed_up_site().await;
        let second = self.site().await;
        let host = self.host(&[("second", &second)]);
        // A restore that was killed at its last request has succeeded.
        self.run_to_the_end(&host, &second, &["restore", &backup], "already been restored").await;
        second.contents().await.assert_is(self.last_state(), "a restore differs from its backup");
        check_late_requests_change_nothing(&host, &second).await;
    }

    pub(super) async fn partial_restore(&mut self, if_absent: bool) {
        let (site, backup) = self.backed_up_site().await;
        let backed_up = self.last_state().clone();
        site.commands(&["DEL app/constant app/first", "SET app/junk 1"]).await;
        self.write_day(&site).await;
        let mut expected = self.last_state().clone();
        let is_selected = |(db, name): &(u8, String)| *db == 0 && name.starts_with("app/");
        expected.0.retain(|key, _| if_absent || !is_selected(key));
        for (key, value) in backed_up.0.into_iter().filter(|(key, _)| is_selected(key)) {
            expected.0.entry(key).or_insert(value);
        }
        let host = self.host(&[("second", &site)]);
        let mut words = vec!["restore", &backup, "--database", "0", "--prefix", "app/", "--yes"];
        words.extend(if_absent.then_some("--if-absent"));
        self.run_to_the_end(&host, &site, &words, "it always succeeds").await;
        site.contents().await.assert_is(&expected, "a partial restore has the wrong result");
        check_late_requests_change_nothing(&host, &site).await;
    }

    /// The first cluster is lost under its stream, and a new one may take its address before the restore.
    pub(super) async fn archive(&mut self) {
        let first = self.filled_site().await;
        let second = self.site().await;
        let host = self.host(&[("first", &first), ("second", &second)]);
        let place = self.path("archive");
        let life = async {
            for _ in 0..4 {
                self.pause(2_500).await;
                first.disturb(self.random.random_range(0..600)).await;
                self.write_day(&first).await;
            }
            wait_for_mark(&place, &host).await;
            first.stop().await;
            if self.random.random_bool(0.5) {
                let successor = self.site().await;
                successor.commands(&["SET since 1"]).await;
                host.point("first", &successor);
                wait_for_mark(&place, &host).await;
            }
        };
        beside(host.supervise("first", &["stream", "--to", &place, "--every", "1s"]), life).await;
        if let Err(refusal) = host.run_as_advised("second", &["restore", &place]).await {
            let earliest = refusal.split("--cluster ").nth(1).unwrap_or_else(|| panic!("a restore fails: {refusal}"));
            self.run_to_the_end(
                &host,
                &second,
                &["restore", &place, "--cluster", &earliest[..8]],
                "already been restored",
            )
            .await;
        }
        second.contents().await.assert_is(self.last_state(), "a restore lacks what the lost cluster had");
    }

    pub(super) async fn standby(&mut self) {
        let first = self.filled_site().await;
        let second = self.site().await;
        let host = self.host(&[("first", &first), ("second", &second)]);
        let mut backups = Vec::new();
        let life = async {
            wait_for_contents(&second, self.last_state(), &host).await;
            let days = async {
                for _ in 0..4 {
                    first.disturb(self.random.random_range(0..600)).await;
                    second.disturb(self.random.random_range(0..600)).await;
                    self.write_day(&first).await;
                    self.pause(5_000).await;
                }
                if self.random.random_bool(0.5) {
                    wait_for_contents(&second, self.last_state(), &host).await;
                }
            };
            beside(read_and_back_up(&second, &mut backups), days).await;
        };
        beside(host.supervise("first", &STREAM_TO_STANDBY), life).await;
        self.promote(&host, &second).await;
        for backup in backups {
            let (site, path) = (self.site_of("").await, self.path("of-the-standby"));
            fs::write(&path, backup).expect("there is room");
            ToolHost::new(0, 0.0, &[("second", &site)])
                .run_as_advised("second", &["restore", &path])
                .await
                .expect("a backup restores");
            assert!(self.states.contains(&site.contents().await), "a backup of a standby is of no instant");
            site.stop().await;
        }
    }

    /// Promotes a standby whose stream has died within a mark.
    pub(super) async fn promotion(&mut self) {
        let first = self.filled_site().await;
        let second = self.site().await;
        let host = self.host(&[("first", &first), ("second", &second)]);
        let life = async {
            wait_for_contents(&second, self.last_state(), &host).await;
            first.commands(&["MULTI", "SET {a}1 1", "COPY app/constant {a}2", "EXEC"]).await;
            while second.reads_of_copy(&["GET {a}1"]).await == [Value::Nil] {
                sleep(Duration::from_millis(1)).await;
            }
        };
        beside(host.run("first", &STREAM_TO_STANDBY, None), life).await;
        self.states = vec![first.contents().await];
        self.promote(&host, &second).await;
    }

    /// Two clusters change roles and change back, while clients try to write to both.
    pub(super) async fn switch(&mut self) {
        // Without faults, the drill runs once for each request, and so must be short.
        let first = if self.has_faults { self.filled_site().await } else { self.site().await };
        let second = self.site().await;
        let sites = [("first", &first), ("second", &second)];
        let (service, operator) = (self.host(&sites), self.host(&sites));
        let mut counters = [0, 1].map(|number| Counter { number, last: 0 });
        for [(from, source), (to, standby)] in
            [sites, [sites[1], sites[0]]].into_iter().take(1 + usize::from(self.has_faults))
        {
            let (url, expected) = (format!("http://{to}"), source.contents().await);
            let stream = ["stream", "--to", &url, "--every", "1s"];
            let cut_over = ["stream", "--to", &url, "--cut-over"];
            let first_copy = async {
                // The former source has the same keys before its copy has begun.
                sleep(Duration::from_secs(3)).await;
                wait_for_contents(standby, &expected, &service).await;
            };
            beside(service.supervise(from, &stream), first_copy).await;
            let keeps_streaming = self.has_faults && self.random.random_bool(0.5);
            let stream = async {
                if keeps_streaming {
                    service.supervise(from, &stream).await;
                }
                std::future::pending::<()>().await;
            };
            let disturbed = if self.random.random_bool(0.5) { source } else { standby };
            let switch = async {
                self.pause(1_500).await;
                let killed_at = self.killed_at.map(|at| if self.has_faults { 3 * at } else { at });
                let disturb = async {
                    if self.has_faults {
                        self.pause(3_000).await;
                        disturbed.disturb(self.random.random_range(0..600)).await;
                    }
                };
                let (ended, ()) = join(operator.run(from, &cut_over, killed_at), Box::pin(disturb)).await;
                self.was_killed |= ended.is_none();
                self.pause(2_000).await;
                while let Err(error) = operator.run_as_advised(from, &cut_over).await {
                    assert!(
                        error.contains("no new mark") || error.contains("another replicator"),
                        "a cut-over fails: {error}"
                    );
                }
                self.pause(500).await;
            };
            let [one, other] = &mut counters;
            beside(join(stream, join(one.count([source, standby]), other.count([standby, source]))), switch).await;
            service.deliver_all_again().await;
            operator.deliver_all_again().await;
            for counter in &mut counters {
                counter.check(standby.commands(&counter.transaction()).await);
            }
            assert_eq!(source.try_commands(&["SET late 1"]).await, None, "the former source takes writes");
            assert_eq!(source.try_commands(&["GET late"]).await, None, "the former source serves old data as fresh");
        }
    }

    /// The first cluster is the model of a Redis: its dumps make the RDB file, and its commands the stream.
    pub(super) async fn redis(&mut self) {
        let model = self.filled_site().await;
        let second = self.site().await;
        let (rdb, stream) = (self.path("rdb"), self.path("stream"));
        fs::write(&rdb, rdb_of_replica(self.last_state())).expect("there is room");
        let mut commands = vec!["SELECT 3".to_owned(), "INCR first".to_owned(), "SELECT 0".to_owned()];
        for _ in 0..6 {
            let day = workload::day(&mut self.random);
            commands.extend(if self.random.random_bool(0.5) { transaction_of(day) } else { day });
        }
        model.try_commands(&commands).await.expect("a cluster without faults serves");
        fs::write(&stream, Vec::from_iter(commands[1..].iter().flat_map(|it| encode_command(&words_of(it)))))
            .expect("there is room");
        let expected = model.contents().await;
        let host = self.host(&[("second", &second)]);
        let life = async {
            self.pause(300).await;
            second.disturb(self.random.random_range(0..600)).await;
            wait_for_contents(&second, &expected, &host).await;
        };
        beside(host.supervise("second", &["follow-recording", &rdb, &stream]), life).await;
        let refusal = host.run_as_advised("second", &["promote"]).await;
        assert!(refusal.is_err_and(|it| it.contains("--force")), "a promotion may lose the writes of a Redis");
        self.run_to_the_end(&host, &second, &["promote", "--force"], "takes writes already").await;
        second.contents().await.assert_is(&expected, "a copy differs from its Redis");
        check_late_requests_change_nothing(&host, &second).await;
    }

    async fn promote(&mut self, host: &Arc<ToolHost>, second: &Site) {
        self.run_to_the_end(host, second, &["promote"], "takes writes already").await;
        assert!(self.states.contains(&second.contents().await), "a promoted standby is of no instant");
        second.commands(&["FLUSHALL"]).await;
        host.deliver_all_again().await;
        host.run("first", &STREAM_TO_STANDBY, Some(30)).await;
        assert_eq!(
            second.commands(&["INCR only", "DBSIZE"]).await[1],
            Value::Int(1),
            "a promoted cluster follows again"
        );
    }

    /// Runs a command against the second cluster, kills it, and repeats it until it succeeds or says that it `has_ended`.
    async fn run_to_the_end(&mut self, host: &Arc<ToolHost>, site: &Site, words: &[&str], has_ended: &str) {
        let killed_at = self.killed_at;
        let disturb = async {
            if self.has_faults {
                self.pause(200).await;
                site.disturb(self.random.random_range(0..600)).await;
            }
        };
        let (ended, ()) = join(host.run("second", words, killed_at), Box::pin(disturb)).await;
        self.was_killed = ended.is_none();
        // No operator is quicker than a request.
        sleep(Duration::from_millis(100)).await;
        // An unfinished restore of a whole backup refuses this.
        if let Some(replies) = site.try_reads_of_copy(&["LLEN app/constant"]).await {
            let length = replies[0].as_int();
            assert!(matches!(length, Some(0 | CONSTANT_ITEMS)), "a large key is there in part: {length:?} items");
        }
        if ended == Some(Ok(())) {
            return;
        }
        let mut repeated = host.run_as_advised("second", words).await;
        // A late request of the killed restore may take the place of its repeat.
        while repeated.as_ref().is_err_and(|it| it.contains("has taken this one's place")) {
            repeated = host.run_as_advised("second", words).await;
        }
        if let Err(error) = repeated {
            assert!(error.contains(has_ended), "a repeated command fails: {error}");
        }
    }

    async fn site(&mut self) -> Arc<Site> {
        if !self.has_faults {
            return self.site_of("shards=2").await;
        }
        let nodes = [1, 1, 3, 4][self.random.random_range(0..4)];
        let shape = format!("nodes={nodes} shards={} sync_ms=8", self.random.random_range(1..=3));
        self.site_of(&shape).await
    }

    async fn site_of(&mut self, shape: &str) -> Arc<Site> {
        // Each simulated clock begins at the same time.
        let clocks = vec![self.began.elapsed().as_millis().to_string(); 4].join(",");
        Site::start(&format!("{shape} seed={} clocks_ms={clocks} segment_bytes=16777216", self.random.random::<u32>()))
            .await
    }

    async fn filled_site(&mut self) -> Arc<Site> {
        let site = self.site().await;
        site.try_commands(&workload::first_day()).await.expect("a cluster without faults serves");
        self.write_day(&site).await;
        site
    }

    async fn backed_up_site(&mut self) -> (Arc<Site>, String) {
        let (site, path) = (self.filled_site().await, self.path("backup"));
        self.host(&[("first", &site)])
            .run_as_advised("first", &["backup", "-f", &path])
            .await
            .expect("a backup is taken");
        (site, path)
    }

    async fn write_day(&mut self, site: &Site) {
        site.commands(&["DBSIZE"]).await;
        if site.try_commands(&transaction_of(workload::day(&mut self.random))).await.is_none() {
            // By then it has been applied, or never will be.
            sleep(Duration::from_secs(10)).await;
        }
        self.states.push(site.contents().await);
    }

    fn host(&mut self, sites: &[(&'static str, &Arc<Site>)]) -> Arc<ToolHost> {
        let fault_share = if self.has_faults { self.random.random_range(0.0..0.25) } else { 0.0 };
        ToolHost::new(self.random.random(), fault_share, sites)
    }

    fn last_state(&self) -> &Contents {
        self.states.last().expect("a day has been written")
    }

    fn path(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    async fn pause(&mut self, ms_max: u64) {
        sleep(Duration::from_millis(self.random.random_range(0..ms_max))).await;
    }
}

/// A client that increments keys of several shards in one transaction, wherever that succeeds.
struct Counter {
    number: usize,
    last: i64,
}

impl Counter {
    fn transaction(&self) -> Vec<String> {
        transaction_of(["a", "b", "c"].map(|tag| format!("INCR {{{tag}}}counter{}", self.number)).into())
    }

    /// A lost write, or a write on each side, would make a number come twice.
    fn check(&mut self, mut replies: Vec<Value>) {
        let counts = Vec::from_iter(replies.pop().iter().flat_map(Value::items).filter_map(Value::as_int));
        assert!(counts == [counts[0]; 3] && self.last < counts[0], "{counts:?} follows the acknowledged {}", self.last);
        self.last = counts[0];
    }

    async fn count(&mut self, sites: [&Site; 2]) {
        for site in sites.iter().cycle() {
            if let Some(replies) = site.try_commands(&self.transaction()).await {
                self.check(replies);
            }
            sleep(Duration::from_millis(20)).await;
        }
    }
}

/// Runs `work`, and `background` for as long.
async fn beside(background: impl Future, work: impl Future<Output = ()>) {
    tokio::select! {
        biased;
        () = Box::pin(work) => {}
        _ = Box::pin(background) => panic!("a service has ended"),
    }
}

fn transaction_of(commands: Vec<String>) -> Vec<String> {
    [vec!["MULTI".to_owned()], commands, vec!["EXEC".to_owned()]].concat()
}

async fn wait_for_contents(site: &Site, expected: &Contents, host: &ToolHost) {
    let deadline = Instant::now() + CATCH_UP_TIME_MAX;
    let mut pause = Duration::from_millis(500);
    loop {
        sleep(pause).await;
        let found = site.contents().await;
        // Only a whole copy can be backed up.
        if found == *expected && back_up(site).await.is_some() {
            return;
        }
        if deadline < Instant::now() {
            let what = format!("a copy does not catch up: {}", host.last_words());
            found.assert_is(expected, &what);
            panic!("{what}");
        }
        pause += pause / 2;
    }
}

/// Waits until a stream has stored a mark that was set after this call.
async fn wait_for_mark(place: &str, host: &ToolHost) {
    let count = || {
        fs::read_dir(place)
            .into_iter()
            .flatten()
            .flatten()
            .filter(|it| !it.file_name().as_encoded_bytes().starts_with(b"."))
            .count()
    };
    let (wanted, deadline) = (count() + 2, Instant::now() + CATCH_UP_TIME_MAX);
    while count() < wanted {
        assert!(Instant::now() < deadline, "a stream stores no marks: {}", host.last_words());
        sleep(Duration::from_millis(200)).await;
    }
}

async fn back_up(site: &Site) -> Option<Vec<u8>> {
    let response = site.send_http(0, words_of("GET /v1/backup?timeout=500ms")).await?;
    (response.get("status") == &Value::Int(200)).then(|| response.get("body").bytes().to_vec())
}

/// Reads the keys of a standby that never change, and takes a backup whenever others have.
async fn read_and_back_up(standby: &Site, backups: &mut Vec<Vec<u8>>) {
    let mut seen = None;
    loop {
        sleep(Duration::from_millis(30)).await;
        let reads = ["LLEN app/constant", "EXISTS app/first last", "GETRANGE app/account1 0 5"];
        let Some(mut replies) = standby.try_reads_of_copy(&reads).await else { continue };
        let account = replies.pop();
        assert!(
            replies == [Value::Int(CONSTANT_ITEMS), Value::Int(2)],
            "a standby's reader misses an unchanged key: {replies:?}"
        );
        if seen.replace(account.clone()).is_some_and(|before| before != account) {
            backups.extend(back_up(standby).await);
        }
    }
}

async fn check_late_requests_change_nothing(host: &ToolHost, site: &Site) {
    site.commands(&["DEL app/first app/hash", "SET app/junk later", "LSET app/constant 0 later"]).await;
    let before = site.contents().await;
    host.deliver_all_again().await;
    site.contents().await.assert_is(&before, "a late request has changed a key");
    site.wait_for_rest().await;
}

/// Returns the RDB file of a replica whose master's stream is in database 3.
fn rdb_of_replica(contents: &Contents) -> Vec<u8> {
    const FOOTER_BYTES: usize = 10;
    let mut file = b"REDIS0009\xfa\x0erepl-stream-db\x013".to_vec();
    for ((db, name), (dump, deadline)) in &contents.0 {
        file.extend([0xfe, *db]);
        if 0 < *deadline {
            file.push(0xfc);
            file.extend(deadline.to_le_bytes());
        }
        file.extend([dump[0], name.len().try_into().expect("names are short")]);
        file.extend([name.as_bytes(), &dump[1..dump.len() - FOOTER_BYTES]].concat());
    }
    // A checksum of 0 is not checked.
    file.extend(b"\xff\0\0\0\0\0\0\0\0");
    file
}
