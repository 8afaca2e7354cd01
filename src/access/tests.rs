//! Login tests, and a simulated node with users that both protocols' tests share.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use steadfast_raft::transport::token::Token;
use steadfast_state::entry::access::Grant;
use steadfast_state::permissions::Need;
use tokio::time::{Instant, advance};

use super::edit::{Edit, EditError, UserEdit};
use super::*;
use crate::resp::tests::with_node_and_token;

/// The token of the node.
pub(crate) const TOKEN: &str = "the-token-of-the-nodes";
/// The columns of `docs/reference/permissions.md`. Each user's token is its name.
pub(crate) const CALLERS: [Option<&str>; 5] =
    [None, Some("reader"), Some("other"), Some("writer"), Some("admin")];

const SOURCE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

/// Runs a test with a node that wants a login, and has the users of [`CALLERS`].
pub(crate) fn with_users(shards: u32, test: impl AsyncFnOnce(Node, Arc<Gate>)) {
    with_node_and_token(shards, Token::new(TOKEN.as_bytes()).unwrap(), async |node| {
        let gate = Arc::new(Gate::new(Audit::default()));
        let list = |it: &str| vec![it.to_owned()];
        let all = Grant { commands: list("+@all"), ..Grant::default() };
        let owner =
            |it| Grant { write: list(it), watch: list(it), channels: list(it), ..all.clone() };
        for (name, grant) in [
            ("reader", Grant { read: list("app:"), ..all.clone() }),
            ("other", owner("other:")),
            ("writer", owner("app:")),
            ("admin", Grant { is_admin: true, ..Grant::default() }),
        ] {
            let user = set_user(name, UserEdit::Roles([name.to_owned()].into()));
            for change in [Edit::SetRole(name, grant), user, add_token(name, name, None)] {
                edit(&gate, &node, &change).await.unwrap();
            }
        }
        test(node, gate).await;
    });
}

pub(crate) async fn edit(gate: &Gate, node: &Node, edit: &Edit<'_>) -> Result<Users, EditError> {
    Box::pin(gate.edit(node, edit, Instant::now() + Duration::from_secs(30))).await
}

pub(crate) fn set_user(name: &str, edit: UserEdit) -> Edit<'_> {
    Edit::SetUser { name, starts_enabled: true, edits: vec![edit] }
}

fn add_token<'a>(user: &'a str, secret: &str, overlap_ms: Option<u64>) -> Edit<'a> {
    let hash = secret::hash_token(secret.as_bytes());
    let token = UserToken { name: "main".to_owned(), hash, expires_at_ms: None };
    Edit::AddToken { user, token, overlap_ms }
}

/// Returns which of [`CALLERS`] may do what needs this, on the key or channel `app:k`.
pub(crate) fn allowed(need: Need) -> [bool; 5] {
    match need {
        Need::Nothing => [true; 5],
        Need::Login => [false, true, true, true, true],
        Need::Read => [false, true, false, true, true],
        Need::Write | Need::Watch | Need::Channel => [false, false, false, true, true],
        Need::Admin => [false, false, false, false, true],
    }
}

/// Checks the table under a heading of `docs/reference/permissions.md`. Names share a row where group and answers are alike.
pub(crate) fn check_table(heading: &str, seen: Vec<(String, String, [bool; 5])>) {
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
    crate::reference::check_table("permissions.md", heading, rows);
}

/// The transport's own tests show that each is rejected without the token.
#[test]
fn messages_between_nodes_are_listed_as_declared() {
    let kinds = steadfast_raft::transport::frame::Kind::ALL;
    let row = |kind| ("the nodes' token".to_owned(), format!("{kind:?}"), [false; 5]);
    check_table("Messages between nodes", kinds.map(row).into());
}

#[test]
fn a_replaced_token_lasts_for_the_overlap() {
    with_users(1, async |node, gate| {
        let log_in = async |name: Option<&str>, token: &str| {
            gate.log_in(&node, SOURCE, name.map(str::as_bytes), token.as_bytes()).await
        };
        let old = log_in(Some("writer"), "writer").await.unwrap();
        assert_eq!(log_in(Some("admin"), "writer").await.err(), Some(LoginError::Wrong));
        let taken = edit(&gate, &node, &add_token("writer", "new", None)).await;
        assert!(matches!(taken, Err(EditError::InUse(_))));
        edit(&gate, &node, &add_token("writer", "new", Some(5_000))).await.unwrap();
        let new = log_in(None, "new").await.unwrap();
        assert!(old.is_valid() && new.is_valid());
        advance(Duration::from_secs(5)).await;
        assert!(!old.is_valid() && new.is_valid());
        assert_eq!(log_in(None, "writer").await.err(), Some(LoginError::Wrong));
        assert_eq!(
            gate.audit.recent()[0].actor.token.as_deref(),
            Some("main"),
            "who was left behind"
        );
        edit(&gate, &node, &Edit::RevokeToken { user: "writer", token: "main" }).await.unwrap();
        assert!(!new.is_valid());
    });
}

#[test]
fn guesses_are_throttled_and_crowds_of_right_logins_are_not() {
    with_users(1, async |node, gate| {
        edit(&gate, &node, &set_user("ada", UserEdit::AddPassword("right".into()))).await.unwrap();
        let log_in =
            async |it: &str| gate.log_in(&node, SOURCE, Some(b"ada"), it.as_bytes()).await.err();
        let began = Instant::now();
        assert_eq!(join_all(["right"; 200].map(&log_in)).await, vec![None; 200]);
        assert_eq!(began.elapsed(), Duration::ZERO);
        let guesses = join_all(["wrong"; 100].map(&log_in)).await;
        let checked = guesses.iter().filter(|it| **it == Some(LoginError::Wrong)).count();
        assert!((10..=15).contains(&checked), "{checked}");
        // A token does not wait, and a right guess does.
        let began = Instant::now();
        gate.log_in(&node, SOURCE, None, b"writer").await.unwrap();
        assert_eq!(began.elapsed(), Duration::ZERO);
        assert_eq!([log_in("wrong").await, log_in("right").await], [Some(LoginError::Wrong), None]);
        assert!(Duration::from_secs(1) <= began.elapsed());
        edit(&gate, &node, &set_user("ada", UserEdit::ClearPasswords)).await.unwrap();
        assert_eq!(log_in("right").await, Some(LoginError::Wrong), "it was remembered");
    });
}

#[test]
fn changes_at_the_same_time_are_all_kept() {
    with_users(1, async |node, gate| {
        let changes = ["a", "b", "c", "d"].map(|name| set_user(name, UserEdit::Enable(true)));
        join_all(changes.iter().map(async |it| edit(&gate, &node, it).await.unwrap())).await;
        assert_eq!(node.users().unwrap().users.len(), 8);
    });
}

/// Stored passwords must verify in every release. The hash comes from the reference implementation.
#[tokio::test]
async fn passwords_keep_their_hash() {
    let hash = Passwords::new().hash(*b"0123456789abcdef", b"password").await;
    let hex = hash.0.map(|byte| format!("{byte:02x}")).concat();
    assert_eq!(hex, "d2ab07b39ef7f8b806227cd86fbb11aa5393066a98e17eacacd126eb26e9276d");
}

#[tokio::test(start_paused = true)]
async fn failures_slow_down_and_successes_do_not() {
    let (throttle, began) = (Throttle::new(), Instant::now());
    let source = |host| IpAddr::from([0x2001, 0xdb8, 0, 0, 0, 0, 0, host]);
    for _ in 0..100 {
        throttle.turn(source(1), None).await.succeeded();
    }
    assert_eq!(began.elapsed(), Duration::ZERO);
    // At once, from many addresses of one network.
    join_all((0..30).map(async |host| drop(throttle.turn(source(host), None).await))).await;
    assert_eq!(began.elapsed(), Duration::from_secs(20));
}
