//! Lets a client outlive what it was started with: its token, its certificates, and the machines at its endpoints.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::endpoint::parse_endpoint;
use crate::tls::Tls;
use crate::token::Token;
use crate::{Client, build_http_client};

/// A request reads the files again if that much time has passed.
const READ_INTERVAL: Duration = Duration::from_millis(100);
const LEARN_INTERVAL: Duration = Duration::from_secs(2);
/// An address that does not lead to its node, as behind NAT, is tried ever more rarely, down to this many intervals.
const SKIPPED_INTERVALS_MAX: u32 = 64;

/// The files of a client's login, with what they held when they were last read.
#[derive(Debug)]
pub struct LoginFiles {
    token: Option<WatchedFile>,
    ca: Option<WatchedFile>,
    cert: Option<WatchedFile>,
}

struct WatchedFile {
    path: PathBuf,
    /// `None`: it is a pipe, which gives its content once, or it cannot be read.
    content: Option<Vec<u8>>,
}

/// What a client's requests are sent with now.
#[derive(Debug)]
pub(super) struct CurrentLogin {
    files: LoginFiles,
    read_at: Instant,
    http: reqwest::Client,
    token: Option<Token>,
}

/// The endpoints of the cluster's members that have answered as such.
pub(super) type KnownMembers = Mutex<Vec<String>>;

impl std::fmt::Debug for WatchedFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.path.fmt(f)
    }
}

impl WatchedFile {
    fn read(path: &Path) -> Self {
        Self { path: path.to_owned(), content: path.is_file().then(|| std::fs::read(path).ok()).flatten() }
    }

    fn has_changed(&mut self) -> bool {
        let before = std::mem::replace(self, Self::read(&self.path));
        self.content != before.content
    }
}

impl LoginFiles {
    /// Call it before the client reads these files, so that no change is missed.
    pub fn watch(token: Option<&Path>, ca: Option<&Path>, cert: Option<&Path>) -> Self {
        let [token, ca, cert] = [token, ca, cert].map(|path| path.map(WatchedFile::read));
        Self { token, ca, cert }
    }
}

impl CurrentLogin {
    /// Takes what has changed. A file that is missing or half written leaves the login as it is.
    fn read_files(&mut self) {
        let LoginFiles { token, ca, cert } = &mut self.files;
        if let Some(file) = token
            && file.has_changed()
            && file.content.is_some()
        {
            match Token::read(&file.path) {
                Ok(token) => self.token = Some(token),
                Err(error) => tracing::warn!("keeping the previous token: {error}"),
            }
        }
        let changed = ca.iter_mut().chain(&mut *cert).filter_map(|file| file.has_changed().then_some(())).count();
        if 0 < changed && ca.iter().chain(&*cert).all(|file| file.content.is_some()) {
            match Tls::read(ca.as_ref().map(|it| &*it.path), cert.as_ref().map(|it| &*it.path)) {
                Ok(tls) => self.http = build_http_client(tls),
                Err(error) => tracing::warn!("keeping the previous certificates: {error}"),
            }
        }
    }
}

impl Client {
    /// Returns a client that takes its token and certificates from these files again whenever they change.
    #[doc(hidden)]
    #[must_use]
    pub fn reloading(self, files: LoginFiles) -> Self {
        let login = CurrentLogin { files, read_at: Instant::now(), http: self.http.clone(), token: self.token.clone() };
        Self { login: Some(Arc::new(login.into())), ..self }
    }

    pub(super) fn current_login(&self) -> (reqwest::Client, Option<Token>) {
        let Some(login) = &self.login else { return (self.http.clone(), self.token.clone()) };
        let mut login = login.lock();
        if READ_INTERVAL <= login.read_at.elapsed() {
            login.read_at = Instant::now();
            login.read_files();
        }
        (login.http.clone(), login.token.clone())
    }

    /// Returns a client that keeps asking who the cluster's members are, and turns to them if its endpoints fail. Call it
    /// within a runtime.
    #[doc(hidden)]
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "the task ends by itself with the last clone of the client")]
    pub fn learning_members(self) -> Self {
        let members = Arc::<KnownMembers>::default();
        drop(tokio::spawn(Self { curl: None, ..self.clone() }.learn_members(Arc::downgrade(&members))));
        Self { members: Some(members), ..self }
    }

    async fn learn_members(self, members: Weak<KnownMembers>) {
        let (mut own_cluster, mut intervals_unknown) = (None, BTreeMap::<String, u32>::new());
        loop {
            sleep(LEARN_INTERVAL).await;
            let Some(members) = members.upgrade() else { return };
            let client = Self { members: Some(Arc::clone(&members)), ..self.clone() };
            // The client's own requests report a cluster that cannot be asked.
            let Ok(routing) = client.routing_table().await else { continue };
            own_cluster = own_cluster.or_else(|| routing.cluster.clone());
            if routing.cluster != own_cluster || routing.nodes.is_empty() {
                continue;
            }
            let scheme = if self.encrypted { "https" } else { "http" };
            let listed = Vec::from_iter(routing.nodes.iter().filter_map(|it| parse_endpoint(&it.http, scheme).ok()));
            let mut known = members.lock().clone();
            known.retain(|it| listed.contains(it));
            intervals_unknown.retain(|it, _| listed.contains(it));
            let due = listed.iter().filter(|it| !known.contains(it)).filter(|it| {
                let count = intervals_unknown.entry((*it).clone()).or_default();
                *count += 1;
                count.is_power_of_two() || count.is_multiple_of(SKIPPED_INTERVALS_MAX)
            });
            // Behind a tunnel, an advertised address may lead to another cluster.
            let checks = Vec::from_iter(due.map(|it| self.if_member(it.clone(), own_cluster.as_deref())));
            known.extend(join_all(checks).await.into_iter().flatten());
            *members.lock() = known;
        }
    }

    async fn if_member(&self, endpoint: String, cluster: Option<&str>) -> Option<String> {
        (self.view(&endpoint).await.ok()?.cluster.as_deref() == cluster).then_some(endpoint)
    }
}
