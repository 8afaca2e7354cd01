//! Users, their tokens, and roles.

use axum::extract::Request;
use axum::http::StatusCode;
use percent_encoding::percent_decode_str;
use steadfast_cli::api::problem::Problem;
use steadfast_cli::api::users::{
    GrantView, NewToken, RoleRequest, TokenRequest, TokenView, UserRequest, UserView, UsersView,
};
use steadfast_raft::node::api::RequestError;
use steadfast_state::entry::access::{Grant, User, UserToken, Users};
use tokio::time::Instant;

use super::setting;
use crate::access::edit::{self, Edit, EditError, UserEdit};
use crate::access::secret;
use crate::http::app::{App, Caller};
use crate::http::auth::audited;
use crate::http::kv;
use crate::http::problem::{ErrorCode, RequestKind, request_error};
use crate::http::response::{Handled, json};
use crate::resp::command_rule;

const ROLE_EXAMPLE: &str =
    "send {\"write\": [\"shop/\"], \"read\": [\"prices/\"]} as application/json";
const USER_EXAMPLE: &str =
    "send {\"roles\": [\"shop\"], \"password\": \"...\"} as application/json";
const TOKEN_EXAMPLE: &str =
    "send {} or {\"ttl\": \"90d\", \"overlap\": \"1h\"} as application/json";

/// Shows users and roles, as this node knows them.
pub(in crate::http) fn show(app: &App) -> Handled {
    let unknown =
        |why| request_error(&RequestError::NotApplied(why), RequestKind::Read, &app.node.status());
    Ok(json(StatusCode::OK, &view(app, &*app.node.users().map_err(unknown)?)))
}

/// Creates or replaces a role.
pub(in crate::http) async fn set_role(app: &App, _: &Caller, request: Request) -> Handled {
    let [name, _] = names(&request);
    let (asked, deadline): (RoleRequest, _) = setting::read(app, request, ROLE_EXAMPLE).await?;
    let grant = grant(&asked).map_err(|error| problem(app, &error))?;
    let detail = grant_view(&grant).to_string();
    change(app, &Edit::SetRole(&name, grant), deadline).await.map(|it| audited(it, detail))
}

/// Creates or changes a user.
pub(in crate::http) async fn set_user(app: &App, _: &Caller, request: Request) -> Handled {
    let [name, _] = names(&request);
    let read = setting::read(app, request, USER_EXAMPLE).await.map_err(|mut problem| {
        if problem.code == ErrorCode::BadJson.spec().name {
            // The parser's message may quote the password.
            "it takes up to three fields: roles (a list), password (a string) and enabled"
                .clone_into(&mut problem.detail);
        }
        problem
    });
    let (UserRequest { roles, password, enabled }, deadline) = read?;
    let detail = [
        roles.as_ref().map(|roles| format!("roles {}", roles.join(" "))),
        password.as_ref().map(|_| "password".to_owned()),
        enabled.map(|enabled| format!("enabled {enabled}")),
    ];
    let detail = detail.into_iter().flatten().collect::<Vec<_>>().join("; ");
    let mut edits = Vec::from_iter(enabled.map(UserEdit::Enable));
    edits.extend(roles.map(|roles| UserEdit::Roles(roles.into_iter().collect())));
    if let Some(password) = password {
        edits.extend([UserEdit::ClearPasswords, UserEdit::AddPassword(password.into())]);
    }
    let edit = Edit::SetUser { name: &name, starts_enabled: true, edits };
    change(app, &edit, deadline).await.map(|it| audited(it, detail))
}

/// Makes a token, and shows it this once.
pub(in crate::http) async fn create_token(app: &App, _: &Caller, request: Request) -> Handled {
    let [user, name] = names(&request);
    let (asked, deadline): (TokenRequest, _) = setting::read(app, request, TOKEN_EXAMPLE).await?;
    let detail = serde_json::json!(asked).to_string();
    let ms = |text: Option<String>| text.map(|it| kv::ttl(&it).map(|ttl| ttl.0)).transpose();
    let expires_at_ms = ms(asked.ttl)?.map(|ttl_ms| app.node.wall_ms() + ttl_ms);
    let secret = secret::new_token();
    let token = UserToken { name, hash: secret::hash_token(secret.as_bytes()), expires_at_ms };
    change(app, &Edit::AddToken { user: &user, token, overlap_ms: ms(asked.overlap)? }, deadline)
        .await?;
    Ok(audited(json(StatusCode::CREATED, &NewToken { token: secret }), detail))
}

/// Deletes the role, user or token that the path names.
pub(in crate::http) async fn delete(app: &App, _: &Caller, request: Request) -> Handled {
    let [name, token] = names(&request);
    let deadline = setting::begin(app, request.uri(), request.headers())?;
    let edit = match () {
        () if request.uri().path().starts_with("/v1/roles/") => Edit::DeleteRole(&name),
        () if token.is_empty() => Edit::DeleteUser(&name),
        () => Edit::RevokeToken { user: &name, token: &token },
    };
    change(app, &edit, deadline).await
}

/// Returns the names in `/v1/users/NAME/tokens/NAME`, as far as the path goes.
pub(super) fn names(request: &Request) -> [String; 2] {
    [3, 5].map(|place| {
        let part = request.uri().path().split('/').nth(place).unwrap_or_default();
        percent_decode_str(part).decode_utf8_lossy().into_owned()
    })
}

async fn change(app: &App, edit: &Edit<'_>, deadline: Instant) -> Handled {
    let users = app.gate.edit(&app.node, edit, deadline).await.map_err(|it| problem(app, &it))?;
    Ok(json(StatusCode::OK, &view(app, &users)))
}

fn problem(app: &App, error: &EditError) -> Box<Problem> {
    let (detail, hint) = (error.to_string(), "GET /v1/users shows users, tokens and roles");
    match error {
        EditError::Invalid(_) => ErrorCode::BadUser.with_detail(detail),
        EditError::NotFound(..) => ErrorCode::NoSuchName.with_hint(detail, hint),
        EditError::InUse(_) => ErrorCode::NameInUse.with_hint(detail, hint),
        EditError::Request(error) => request_error(error, RequestKind::Write, &app.node.status()),
    }
}

fn grant(asked: &RoleRequest) -> Result<Grant, EditError> {
    let prefixes =
        |list: &[String]| list.iter().map(|it| edit::prefix(it)).collect::<Result<_, _>>();
    let mut grant = Grant {
        is_admin: asked.admin,
        read: prefixes(&asked.read)?,
        write: prefixes(&asked.write)?,
        watch: prefixes(&asked.watch)?,
        channels: prefixes(&asked.channels)?,
        commands: asked.commands.iter().map(|it| command_rule(it)).collect::<Result<_, _>>()?,
    };
    if asked.admin && grant != (Grant { is_admin: true, ..Grant::default() }) {
        let why = "an administrator has full access: prefixes and rules do not apply";
        return Err(EditError::Invalid(why.to_owned()));
    }
    // Rules that start with a removal remove from all commands.
    if !asked.admin && grant.commands.first().is_none_or(|it| it.starts_with('-') && it != "-@all")
    {
        grant.commands.insert(0, "+@all".to_owned());
    }
    Ok(grant)
}

fn grant_view(grant: &Grant) -> GrantView {
    let starred = |list: &[String]| list.iter().map(|prefix| format!("{prefix}*")).collect();
    GrantView {
        admin: grant.is_admin,
        read: starred(&grant.read),
        write: starred(&grant.write),
        watch: starred(&grant.watch),
        channels: starred(&grant.channels),
        commands: grant.commands.clone(),
    }
}

fn view(app: &App, users: &Users) -> UsersView {
    let now_ms = app.node.wall_ms();
    let token = |it: &UserToken| TokenView {
        name: it.name.clone(),
        expires_in_ms: it.expires_at_ms.map(|at_ms| at_ms.saturating_sub(now_ms)),
    };
    let user = |it: &User| UserView {
        enabled: it.is_enabled,
        roles: it.roles.iter().cloned().collect(),
        own: grant_view(&it.own),
        has_password: !it.passwords.is_empty(),
        tokens: it.tokens.iter().map(token).collect(),
    };
    UsersView {
        login_required: app.node.token().is_set(),
        users: users.users.iter().map(|(name, it)| (name.clone(), user(it))).collect(),
        roles: users.roles.iter().map(|(name, it)| (name.clone(), grant_view(it))).collect(),
    }
}
