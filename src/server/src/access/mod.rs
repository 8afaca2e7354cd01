//! Authentication for HTTP and the Redis protocol.
//!
//! ```text
//!   token, or name and password --> Gate --> Login: a node handle limited to the user's rights
//!
//!   secret     passwords, tokens and their hashes
//!   edit       changes to users and roles
//!   audit      the log of changes and denials
//! ```
//!
//! Authorization is in [`steadfast_state::permissions`].
//!
//! Failed logins are throttled: after ten from one source, it gets one attempt per second.
//!
//! Sources are mapped to a fixed number of buckets by a keyed hash, so memory is constant. An
//! attempt counts as failed until it succeeds, so disconnecting early gains nothing.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use steadfast_client::api::moves::{LoginVerdict, RedisLogin};
use steadfast_raft::node::api::RequestRefusal;
use steadfast_service::Node;
use steadfast_service::access::{AuthenticatedCaller, CallerCredential};
use steadfast_state::entry::access::{SecretHash, UserDirectory, UserRecord, UserToken};
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep, timeout};

use self::audit::{AuditActor, AuditLog};
use self::secret::PasswordHasher;

pub(crate) mod audit;
pub(crate) mod edit;
pub(crate) mod secret;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod token_file;

/// The user of a login without a name. With the cluster token it is an administrator, as is every client of a node without
/// a token. With a password, it has only the rights in its record.
pub(crate) const DEFAULT_USER: &str = "default";

/// How long a password may wait for its turn to be checked.
const PASSWORD_WAIT_MAX: Duration = Duration::from_secs(5);
/// Maximum delay before a token is rejected: shorter than any command's timeout.
const TOKEN_WAIT_MAX: Duration = Duration::from_millis(500);

/// Authenticates clients. Shared by all ports of a node.
#[derive(Debug)]
pub(crate) struct Authenticator {
    pub(crate) audit: Arc<AuditLog>,
    passwords: PasswordHasher,
    /// Failed attempts per source and user.
    guesses: LoginThrottle,
    /// Wasted password hashes per source.
    hashes: LoginThrottle,
}

#[derive(Clone, Debug)]
pub(crate) struct ClientLogin {
    /// The node, restricted to this client's rights.
    pub(crate) node: Node,
    pub(crate) actor: AuditActor,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LoginError {
    #[error("the token or password is wrong, has expired, or its user is disabled")]
    WrongCredentials,
    #[error("too many logins from this address have failed or are waiting; this one was not checked")]
    Throttled,
    #[error("this node knows no users yet: {0}")]
    NotReady(RequestRefusal),
}

impl ClientLogin {
    pub(crate) fn as_default_user(node: &Node, source: IpAddr) -> Self {
        let actor = AuditActor { user: Some(DEFAULT_USER.to_owned()), ..AuditActor::unknown(source) };
        Self { node: node.clone(), actor }
    }

    /// Whether the login is by the cluster token, or needed none, and so depends on no user's record.
    pub(crate) fn is_of_cluster(&self) -> bool {
        !self.node.acts_for_user()
    }

    /// Whether the login's secret is still valid, and its user, if any, still exists and is enabled.
    pub(crate) fn is_valid(&self) -> bool {
        self.node.caller_rights_if_restricted().is_ok()
    }
}

/// Whether the node has no secrets configured, so credentials cannot be checked.
pub(crate) fn has_no_token_or_users(node: &Node) -> bool {
    !node.token().is_set() && !node.settings().users().is_ok_and(|users| !users.users.is_empty())
}

impl Authenticator {
    pub(crate) fn new(audit: AuditLog) -> Self {
        let (guesses, hashes) = (LoginThrottle::new(), LoginThrottle::new());
        Self { audit: Arc::new(audit), passwords: PasswordHasher::new(), guesses, hashes }
    }

    /// Checks a token, or a name with its password or one of its tokens.
    pub(crate) async fn log_in(
        &self,
        node: &Node,
        source: IpAddr,
        name: Option<&[u8]>,
        secret: &[u8],
    ) -> Result<ClientLogin, LoginError> {
        // Clients configured with only a password send it as `default`, or with an empty name.
        let name = name.filter(|name| !name.is_empty() && *name != DEFAULT_USER.as_bytes());
        if name.is_none()
            && let Some(token) = node.token().log_in(secret)
        {
            let actor = ClientLogin::as_default_user(node, source).actor;
            return Ok(self.create_login(node, actor, CallerCredential::ClusterToken(token)));
        }
        // A node that has lost its disk still gets the cluster's clients, which must learn to ask another.
        let is_of_user = name.is_some() || secret.starts_with(secret::TOKEN_PREFIX.as_bytes());
        let users = match node.settings().users() {
            Ok(users) => users,
            Err(why) if is_of_user || node.cluster_id().is_some() => return Err(LoginError::NotReady(why)),
            Err(_no_cluster) => Arc::default(),
        };
        // Tokens cannot be guessed, so a valid one is never throttled for other clients' failures.
        let hash = secret::hash_token(secret);
        if let Some((owner, user, token)) = find_token(&users, &hash)
            && name.is_none_or(|name| name == owner.as_bytes())
        {
            let actor = AuditActor { user: Some(owner.clone()), token: Some(token.name.clone()), source };
            if user.accepts_secret(&hash, node.wall_ms()) {
                return Ok(self.create_login(node, actor, CallerCredential::User(owner.clone(), hash)));
            }
            self.audit.record_denial(&actor, "auth", "AUTH");
            return Err(LoginError::WrongCredentials);
        }
        let may_be_password = users.users.get(DEFAULT_USER).is_some_and(|it| !it.passwords.is_empty()) && !is_of_user;
        let name = name.or(may_be_password.then_some(DEFAULT_USER.as_bytes()));
        let known = name.and_then(|name| users.users.get_key_value(str::from_utf8(name).ok()?));
        // Keep unknown names out of the log: one may be a misplaced password.
        let actor = AuditActor { user: known.map(|(name, _)| name.clone()), ..AuditActor::unknown(source) };
        let checked = if name.is_some() {
            let checking = self.check_password(&actor, known.map(|(_, user)| user), secret);
            timeout(PASSWORD_WAIT_MAX, checking).await.unwrap_or(Err(LoginError::Throttled))
        } else {
            drop(timeout(TOKEN_WAIT_MAX, self.guesses.acquire(source, None)).await);
            Err(LoginError::WrongCredentials)
        };
        let hash = checked.inspect_err(|_| self.audit.record_denial(&actor, "auth", "AUTH"))?;
        let user = actor.user.clone().expect("only users have passwords");
        Ok(self.create_login(node, actor, CallerCredential::User(user, hash)))
    }

    /// Returns the hash of a password, if it is one of the user's.
    async fn check_password(
        &self,
        actor: &AuditActor,
        user: Option<&UserRecord>,
        password: &[u8],
    ) -> Result<SecretHash, LoginError> {
        let is_right = |hash: &_| user.is_some_and(|it| it.is_enabled && it.passwords.contains(hash));
        // An unknown user takes as long as a known one.
        let salt = user.map(|user| user.salt).unwrap_or_default();
        // A cached password is throttled too: a fast response would reveal a correct guess.
        let guess = self.guesses.acquire(actor.source, actor.user.as_deref()).await;
        if let Some(hash) = self.passwords.cached(salt, password).filter(is_right) {
            guess.refund();
            return Ok(hash);
        }
        let hashing = self.hashes.acquire(actor.source, None).await;
        let hash = self.passwords.verify(salt, password, is_right).await.ok_or(LoginError::WrongCredentials)?;
        hashing.refund();
        guess.refund();
        Ok(hash)
    }

    /// Says whether the passwords of a Redis user would log in, without counting that as an attempt.
    pub(crate) async fn judge_redis_login(
        &self,
        node: &Node,
        users: &UserDirectory,
        login: &RedisLogin,
    ) -> LoginVerdict {
        let user = users.users.get(&login.user).filter(|it| it.is_enabled);
        let is_default = login.user == DEFAULT_USER;
        let is_token = |hash: &SecretHash| {
            find_token(users, hash).is_some_and(|(owner, it, _)| {
                (is_default || *owner == login.user) && it.accepts_secret(hash, node.wall_ms())
            })
        };
        let mut digests = Vec::from_iter(login.hashes.iter().filter_map(|it| secret::parse_digest(it.as_bytes())));
        if let Some(password) = login.password.as_deref().map(str::as_bytes) {
            let digest = secret::hash_token(password);
            let mut is_accepted =
                is_token(&digest) || is_default && node.token().is_set() && node.token().matches(password);
            if let Some(user) = user.filter(|_| !is_accepted) {
                is_accepted =
                    self.passwords.verify(user.salt, password, |it| user.passwords.contains(it)).await.is_some();
            }
            if !is_accepted {
                return LoginVerdict::Refused;
            }
            digests.retain(|it| *it != digest);
        }
        digests.retain(|it| !is_token(it));
        for digest in digests {
            let Some(user) = user.filter(|it| !it.passwords.is_empty()) else { return LoginVerdict::Refused };
            if !user.passwords.contains(&self.passwords.hash_digest(user.salt, digest).await) {
                return LoginVerdict::Unknown;
            }
        }
        LoginVerdict::Accepted
    }

    fn create_login(&self, node: &Node, actor: AuditActor, credential: CallerCredential) -> ClientLogin {
        let (audit, audited) = (Arc::clone(&self.audit), actor.clone());
        let caller = AuthenticatedCaller {
            credential,
            on_denied: Box::new(move |denied| audit.record_access_denied(&audited, denied)),
        };
        ClientLogin { node: node.acting_for(caller), actor }
    }
}

/// Finds a token, valid or not, with its user's name and that user.
fn find_token<'a>(users: &'a UserDirectory, hash: &SecretHash) -> Option<(&'a String, &'a UserRecord, &'a UserToken)> {
    users.users.iter().find_map(|(name, user)| Some((name, user, user.tokens.iter().find(|it| it.hash == *hash)?)))
}

const BUCKETS: u16 = 4_096;
/// The delay that a failed login adds.
const PENALTY: Duration = Duration::from_secs(1);
/// How much delay for failed logins a client address may accumulate before it must wait.
const CREDIT: Duration = Duration::from_secs(9);

#[derive(Debug)]
struct LoginThrottle {
    hasher: RandomState,
    /// For each bucket, when its accumulated delay ends.
    buckets: Box<[Mutex<Instant>]>,
}

/// A permit for one login attempt. Attempts that share its rate limit wait until it is dropped.
struct LoginPermit<'a>(MutexGuard<'a, Instant>);

impl LoginThrottle {
    fn new() -> Self {
        let now = Instant::now();
        Self { hasher: RandomState::new(), buckets: (0..BUCKETS).map(|_| Mutex::new(now)).collect() }
    }

    /// Waits until `source` may make an attempt for this user.
    async fn acquire(&self, source: IpAddr, user: Option<&str>) -> LoginPermit<'_> {
        let network = match source.to_canonical() {
            IpAddr::V4(address) => u128::from(address.to_bits()),
            // One host has a whole /64.
            IpAddr::V6(address) => address.to_bits() >> 64 << 64,
        };
        let line = self.hasher.hash_one((network, user)) % u64::from(BUCKETS);
        let mut paid_at = self.buckets[usize::try_from(line).expect("a small number")].lock().await;
        let owed = paid_at.saturating_duration_since(Instant::now());
        if CREDIT < owed {
            sleep(owed - CREDIT).await;
        }
        *paid_at = Instant::now().max(*paid_at) + PENALTY;
        LoginPermit(paid_at)
    }
}

impl LoginPermit<'_> {
    /// Takes back only the delay charged for this login attempt, so a valid login buys no extra guesses.
    fn refund(mut self) {
        *self.0 -= PENALTY;
    }
}
