//! Login tests, and a simulated node with users that both protocols' tests share.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use steadfast_io::transport::token::ClusterToken;
use steadfast_state::entry::access::RolePermissions;
use steadfast_state::permissions::RequiredAccess;
use tokio::time::{Instant, advance};

use super::edit::{AclChange, AclChangeError, AclUserEdit};
use super::*;
use crate::resp::tests::{start_node, with_node_and_token};

/// The token of the node.
pub(crate) const TOKEN: &str = "the-token-of-the-nodes";
/// The columns of `docs/reference/permissions.md`. Each user's token is its name.
pub(crate) const CALLERS: [Option<&str>; 5] = [None, Some("reader"), Some("other"), Some("writer"), Some("admin")];

const SOURCE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

/// Runs a test with a node that wants a login, and has the users of [`CALLERS`].
pub(crate) fn run_with_users(shards: u32, test: impl AsyncFnOnce(Node, Arc<Authenticator>)) {
    with_node_and_token(shards, ClusterToken::new(TOKEN.as_bytes()).unwrap(), async |node| {
        let gate = Arc::new(Authenticator::new(AuditLog::default()));
        let list = |it: &str| vec![it.to_owned()];
        let all = RolePermissions { commands: list("+@all"), ..RolePermissions::default() };
        let owner = |it| RolePermissions { write: list(it), watch: list(it), channels: list(it), ..all.clone() };
        for (name, grant) in [
            ("reader", RolePermissions { read: list("app:"), ..all.clone() }),
            ("other", owner("other:")),
            ("writer", owner("app:")),
            ("admin", RolePermissions { is_admin: true, ..RolePermissions::default() }),
        ] {
            let user = set_user_change(name, AclUserEdit::Roles([name.to_owned()].into()));
            for change in [AclChange::SetRole(name, grant), user, add_token_change(name, name, None)] {
                change_acl(&gate, &node, &change).await.unwrap();
            }
        }
        test(node, gate).await;
    });
}

pub(crate) async fn change_acl(
    gate: &Authenticator,
    node: &Node,
    edit: &AclChange<'_>,
) -> Result<UserDirectory, AclChangeError> {
    Box::pin(gate.change_acl(node, edit, Instant::now() + Duration::from_secs(30))).await
}

pub(crate) fn set_user_change(name: &str, edit: AclUserEdit) -> AclChange<'_> {
    AclChange::SetUser { name, starts_enabled: true, edits: vec![edit] }
}

pub(crate) fn add_token_change<'a>(user: &'a str, secret: &str, overlap_ms: Option<u64>) -> AclChange<'a> {
    let hash = secret::hash_token(secret.as_bytes());
    let token = UserToken { name: "main".to_owned(), hash, expires_at_ms: None };
    AclChange::AddToken { user, token, overlap_ms }
}

/// Returns which of [`CALLERS`] may do what needs this, on the key or channel `app:k`.
pub(crate) fn allowed_callers(need: RequiredAccess) -> [bool; 5] {
    match need {
        RequiredAccess::Nothing => [true; 5],
        RequiredAccess::Login => [false, true, true, true, true],
        RequiredAccess::Read => [false, true, false, true, true],
        RequiredAccess::Write | RequiredAccess::Watch | RequiredAccess::Channel => [false, false, false, true, true],
        RequiredAccess::Admin => [false, false, false, false, true],
    }
}

/// Checks the table under a heading of `docs/reference/permissions.md`. Names share a row where group and answers are
/// alike.
pub(crate) fn check_permissions_doc(heading: &str, seen: Vec<(String, String, [bool; 5])>) {
    let mut rows: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (group, name, allowed) in seen {
        rows.entry((group, std::cmp::Reverse(allowed))).or_default().push(format!("`{name}`"));
    }
    let rows = rows.into_iter().map(|((group, allowed), mut names)| {
        names.sort();
        let [nobody, reader, other, writer, admin] =
            allowed.0.map(|is_allowed| if is_allowed { "yes" } else { "-" }.to_owned());
        [group, names.join(", "), nobody, reader, other, writer, admin]
    });
    steadfast_testkit::reference::assert_doc_table_matches("permissions.md", heading, rows);
}

/// The transport's own tests show that each is rejected without the token.
#[test]
fn permissions_doc_lists_every_peer_request_kind() {
    let kinds = steadfast_io::transport::frame::PeerRequestKind::ALL;
    let row = |kind| ("the nodes' token".to_owned(), format!("{kind:?}"), [false; 5]);
    check_permissions_doc("Messages between nodes", kinds.map(row).into());
}

#[test]
fn a_rotated_token_stays_valid_for_the_overlap() {
    run_with_users(1, async |node, gate| {
        let log_in = async |name: Option<&str>, token: &str| {
            gate.log_in(&node, SOURCE, name.map(str::as_bytes), token.as_bytes()).await
        };
        let old = log_in(Some("writer"), "writer").await.unwrap();
        assert_eq!(log_in(Some("admin"), "writer").await.err(), Some(LoginError::WrongCredentials));
        let taken = change_acl(&gate, &node, &add_token_change("writer", "new", None)).await;
        assert!(matches!(taken, Err(AclChangeError::InUse(_))));
        change_acl(&gate, &node, &add_token_change("writer", "new", Some(5_000))).await.unwrap();
        let new = log_in(None, "new").await.unwrap();
        assert!(old.is_valid() && new.is_valid());
        advance(Duration::from_secs(5)).await;
        assert!(!old.is_valid() && new.is_valid());
        assert_eq!(log_in(None, "writer").await.err(), Some(LoginError::WrongCredentials));
        assert_eq!(gate.audit.recent_denials()[0].actor.token.as_deref(), Some("main"), "who was left behind");
        change_acl(&gate, &node, &AclChange::RevokeToken { user: "writer", token: "main" }).await.unwrap();
        assert!(!new.is_valid());
    });
}

#[test]
fn a_node_without_a_cluster_judges_only_the_cluster_token() {
    steadfast_sim::simulate(7, async {
        let node = Box::pin(start_node(ClusterToken::new(TOKEN.as_bytes()).unwrap())).await;
        let gate = Authenticator::new(AuditLog::default());
        let user_token = secret::new_token();
        let not_ready = Some(LoginError::NotReady(RequestRefusal::NoCluster));
        for (name, sent, expected) in [
            (None, TOKEN, None),
            (Some(DEFAULT_USER), "the-token-of-other-nodes", Some(LoginError::WrongCredentials)),
            (None, user_token.as_str(), not_ready.clone()),
            (Some("ada"), "password", not_ready),
        ] {
            let login = gate.log_in(&node, SOURCE, name.map(str::as_bytes), sent.as_bytes()).await;
            assert_eq!(login.err(), expected, "{sent}");
        }
    });
}

#[test]
fn wrong_passwords_are_throttled_but_valid_logins_are_not() {
    run_with_users(1, async |node, gate| {
        change_acl(&gate, &node, &set_user_change("ada", AclUserEdit::AddPassword("right".into()))).await.unwrap();
        let log_in = async |it: &str| gate.log_in(&node, SOURCE, Some(b"ada"), it.as_bytes()).await.err();
        let began = Instant::now();
        assert_eq!(join_all(["right"; 200].map(&log_in)).await, vec![None; 200]);
        assert_eq!(began.elapsed(), Duration::ZERO);
        let guesses = join_all(["wrong"; 100].map(&log_in)).await;
        let checked = guesses.iter().filter(|it| **it == Some(LoginError::WrongCredentials)).count();
        assert!((10..=15).contains(&checked), "{checked}");
        // A token does not wait, and a right guess does.
        let began = Instant::now();
        gate.log_in(&node, SOURCE, None, b"writer").await.unwrap();
        assert_eq!(began.elapsed(), Duration::ZERO);
        assert_eq!([log_in("wrong").await, log_in("right").await], [Some(LoginError::WrongCredentials), None]);
        assert!(Duration::from_secs(1) <= began.elapsed());
        change_acl(&gate, &node, &set_user_change("ada", AclUserEdit::ClearPasswords)).await.unwrap();
        assert_eq!(log_in("right").await, Some(LoginError::WrongCredentials), "it was remembered");
    });
}

#[test]
fn concurrent_acl_changes_are_all_kept() {
    run_with_users(1, async |node, gate| {
        let changes = ["a", "b", "c", "d"].map(|name| set_user_change(name, AclUserEdit::Enable(true)));
        join_all(changes.iter().map(async |it| change_acl(&gate, &node, it).await.unwrap())).await;
        assert_eq!(node.settings().users().unwrap().users.len(), 8);
    });
}

/// Stored passwords must verify in every release. The hash comes from the reference implementation.
#[tokio::test]
async fn password_hashes_are_stable() {
    let hash = PasswordHasher::new().hash(*b"0123456789abcdef", b"password").await;
    let hex = hash.0.map(|byte| format!("{byte:02x}")).concat();
    assert_eq!(hex, "d2ab07b39ef7f8b806227cd86fbb11aa5393066a98e17eacacd126eb26e9276d");
}

#[tokio::test]
async fn logins_that_wait_do_not_hash_a_verified_password_again() {
    let (hasher, salt) = (PasswordHasher::new(), [1; 16]);
    let right = hasher.hash(salt, b"right").await;
    // A login that hashes finds nothing in the cache.
    let hashed = std::cell::Cell::new(0);
    let is_right = |hash: &_| {
        hashed.set(hashed.get() + usize::from(hasher.cached(salt, b"right").is_none()));
        *hash == right
    };
    assert_eq!(join_all([(); 20].map(|()| hasher.verify(salt, b"right", is_right))).await, [Some(right); 20]);
    assert_eq!(hashed.get(), 1);
}

#[tokio::test(start_paused = true)]
async fn only_failed_logins_are_delayed() {
    let (throttle, began) = (LoginThrottle::new(), Instant::now());
    let source = |host| IpAddr::from([0x2001, 0xdb8, 0, 0, 0, 0, 0, host]);
    for _ in 0..100 {
        throttle.acquire(source(1), None).await.refund();
    }
    assert_eq!(began.elapsed(), Duration::ZERO);
    // At once, from many addresses of one network.
    join_all((0..30).map(async |host| drop(throttle.acquire(source(host), None).await))).await;
    assert_eq!(began.elapsed(), Duration::from_secs(20));
}
