//! Users, their tokens, and roles.

use axum::extract::Request;
use axum::http::StatusCode;
use bytes::Bytes;
use percent_encoding::percent_decode_str;
use steadfast_client::api::problem::Problem;
use steadfast_client::api::users::{
    AclRulesRequest, GrantView, Identity, NewToken, RoleRequest, TokenRequest, TokenView, UserRequest, UserView,
    UsersView,
};
use steadfast_codec::CollectMap;
use steadfast_raft::node::api::RequestError;
use steadfast_state::entry::access::{RolePermissions, UserDirectory, UserRecord, UserToken};
use tokio::time::Instant;

use super::setting;
use crate::access::edit::{self, AclChange, AclChangeError, AclUserEdit};
use crate::access::secret;
use crate::http::app::{HttpConnectionContext, HttpSharedState};
use crate::http::auth::with_audit_detail;
use crate::http::kv;
use crate::http::problem::{ErrorCode, RequestKind, request_error_to_problem};
use crate::http::response::{HttpHandlerResult, json_response};
use crate::resp::{args_with_passwords_redacted, normalize_acl_command_rule, parse_acl_rules};

const ROLE_EXAMPLE: &str = "send {\"write\": [\"shop/\"], \"read\": [\"prices/\"]} as application/json";
const USER_EXAMPLE: &str = "send {\"roles\": [\"shop\"], \"password\": \"...\"} as application/json";
const RULES_EXAMPLE: &str = "send {\"rules\": [\"on\", \">...\", \"~shop/*\", \"+@all\"]} as application/json";
const TOKEN_EXAMPLE: &str = "send {} or {\"ttl\": \"90d\", \"overlap\": \"1h\"} as application/json";

/// Shows the caller's user, whether the caller is an administrator, and whether the node runs under `steadfast dev`.
pub(in crate::http) fn handle_whoami(app: &HttpSharedState) -> HttpHandlerResult {
    let user = app.login.as_ref().and_then(|login| login.actor.user.clone());
    let admin = matches!(app.node.caller_rights_if_restricted(), Ok(None));
    Ok(json_response(StatusCode::OK, &Identity { user, admin, dev: app.dev.is_some() }))
}

pub(in crate::http) fn handle_list_users(app: &HttpSharedState) -> HttpHandlerResult {
    let unknown =
        |why| request_error_to_problem(&RequestError::NotApplied(why), RequestKind::Read, &app.node.status().cluster());
    Ok(json_response(StatusCode::OK, &users_to_wire(app, &*app.node.settings().users().map_err(unknown)?)))
}

pub(in crate::http) async fn handle_set_role(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let [name, _] = names_from_path(&request);
    let (asked, deadline): (RoleRequest, _) = setting::read_json_request(app, request, ROLE_EXAMPLE).await?;
    let grant = parse_grant(&asked).map_err(|error| acl_error_to_problem(app, &error))?;
    let detail = grant_to_wire(&grant).to_string();
    apply_acl_change(app, &AclChange::SetRole(&name, grant), deadline).await.map(|it| with_audit_detail(it, detail))
}

pub(in crate::http) async fn handle_set_user(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let [name, _] = names_from_path(&request);
    let read = setting::read_json_request(app, request, USER_EXAMPLE).await;
    let expected = "it takes up to three fields: roles (a list), password (a string) and enabled";
    let (UserRequest { roles, password, enabled }, deadline) =
        read.map_err(|it| setting::without_quotes(it, expected))?;
    let detail = [
        roles.as_ref().map(|roles| format!("roles {}", roles.join(" "))),
        password.as_ref().map(|_| "password".to_owned()),
        enabled.map(|enabled| format!("enabled {enabled}")),
    ];
    let detail = detail.into_iter().flatten().collect::<Vec<_>>().join("; ");
    let mut edits = Vec::from_iter(enabled.map(AclUserEdit::Enable));
    edits.extend(roles.map(|roles| AclUserEdit::Roles(roles.into_iter().collect())));
    if let Some(password) = password {
        edits.extend([AclUserEdit::ClearPasswords, AclUserEdit::AddPassword(password.into())]);
    }
    let edit = AclChange::SetUser { name: &name, starts_enabled: true, edits };
    apply_acl_change(app, &edit, deadline).await.map(|it| with_audit_detail(it, detail))
}

/// Makes a user what a line of Redis's `ACL LIST` says.
pub(in crate::http) async fn handle_import_user(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let [name, _] = names_from_path(&request);
    let read = setting::read_json_request(app, request, RULES_EXAMPLE).await;
    let (AclRulesRequest { rules }, deadline) =
        read.map_err(|it| setting::without_quotes(it, "it takes one field: rules, a list of strings"))?;
    let rules = Vec::from_iter(rules.into_iter().map(Bytes::from));
    if let Some(at) = rules.iter().position(|rule| rule.eq_ignore_ascii_case(b"+@admin")) {
        let why = format!("Error in ACL SETUSER modifier {}: it would grant all keys and commands here", at + 1);
        return Err(acl_error_to_problem(app, &AclChangeError::Invalid(why)));
    }
    let mut edits = parse_acl_rules(&rules).map_err(|error| acl_error_to_problem(app, &error))?;
    edits.insert(0, AclUserEdit::ResetForImport);
    let changed =
        apply_acl_change(app, &AclChange::SetUser { name: &name, starts_enabled: false, edits }, deadline).await;
    changed.map(|it| with_audit_detail(it, args_with_passwords_redacted(&rules)))
}

/// Creates a token, shown only this once.
pub(in crate::http) async fn handle_create_token(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let [user, name] = names_from_path(&request);
    let (asked, deadline): (TokenRequest, _) = setting::read_json_request(app, request, TOKEN_EXAMPLE).await?;
    let detail = serde_json::json!(asked).to_string();
    let ms = |text: Option<String>| text.map(|it| kv::parse_ttl(&it).map(|ttl| ttl.0)).transpose();
    let expires_at_ms = ms(asked.ttl)?.map(|ttl_ms| app.node.wall_ms() + ttl_ms);
    let secret = secret::new_token();
    let token = UserToken { name, hash: secret::hash_token(secret.as_bytes()), expires_at_ms };
    apply_acl_change(app, &AclChange::AddToken { user: &user, token, overlap_ms: ms(asked.overlap)? }, deadline)
        .await?;
    Ok(with_audit_detail(json_response(StatusCode::CREATED, &NewToken { token: secret }), detail))
}

/// Deletes the role, user or token that the path names.
pub(in crate::http) async fn delete_user_role_or_token(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let [name, token] = names_from_path(&request);
    let deadline = setting::check_head_and_get_deadline(app, request.uri(), request.headers())?;
    let edit = match () {
        () if request.uri().path().starts_with("/v1/roles/") => AclChange::DeleteRole(&name),
        () if token.is_empty() => AclChange::DeleteUser(&name),
        () => AclChange::RevokeToken { user: &name, token: &token },
    };
    apply_acl_change(app, &edit, deadline).await
}

/// Returns the names in `/v1/users/NAME/tokens/NAME`, as far as the path goes.
pub(super) fn names_from_path(request: &Request) -> [String; 2] {
    [3, 5].map(|place| {
        let part = request.uri().path().split('/').nth(place).unwrap_or_default();
        percent_decode_str(part).decode_utf8_lossy().into_owned()
    })
}

async fn apply_acl_change(app: &HttpSharedState, edit: &AclChange<'_>, deadline: Instant) -> HttpHandlerResult {
    let users =
        app.authenticator.change_acl(&app.node, edit, deadline).await.map_err(|it| acl_error_to_problem(app, &it))?;
    Ok(json_response(StatusCode::OK, &users_to_wire(app, &users)))
}

fn acl_error_to_problem(app: &HttpSharedState, error: &AclChangeError) -> Box<Problem> {
    let detail = error.to_string();
    let hint = "GET /v1/users shows users, tokens and roles";
    match error {
        AclChangeError::Invalid(_) => ErrorCode::BadUser.with_detail(detail),
        AclChangeError::NotFound(..) => ErrorCode::NoSuchName.with_hint(detail, hint),
        AclChangeError::InUse(_) => ErrorCode::NameInUse.with_hint(detail, hint),
        AclChangeError::Request(error) => {
            request_error_to_problem(error, RequestKind::Write, &app.node.status().cluster())
        }
    }
}

fn parse_grant(asked: &RoleRequest) -> Result<RolePermissions, AclChangeError> {
    let prefixes = |list: &[String]| list.iter().map(|it| edit::parse_acl_prefix_pattern(it)).collect::<Result<_, _>>();
    let mut grant = RolePermissions {
        is_admin: asked.admin,
        read: prefixes(&asked.read)?,
        write: prefixes(&asked.write)?,
        watch: prefixes(&asked.watch)?,
        channels: prefixes(&asked.channels)?,
        commands: asked.commands.iter().map(|it| normalize_acl_command_rule(it)).collect::<Result<_, _>>()?,
    };
    if asked.admin && grant != (RolePermissions { is_admin: true, ..RolePermissions::default() }) {
        let why = "an administrator has full access: prefixes and rules do not apply";
        return Err(AclChangeError::Invalid(why.to_owned()));
    }
    // Rules that start with a removal remove from all commands.
    if !asked.admin && grant.commands.first().is_none_or(|it| it.starts_with('-') && it != "-@all") {
        grant.commands.insert(0, "+@all".to_owned());
    }
    Ok(grant)
}

fn grant_to_wire(grant: &RolePermissions) -> GrantView {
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

fn users_to_wire(app: &HttpSharedState, users: &UserDirectory) -> UsersView {
    let now_ms = app.node.wall_ms();
    let token = |it: &UserToken| TokenView {
        name: it.name.clone(),
        expires_in_ms: it.expires_at_ms.map(|at_ms| at_ms.saturating_sub(now_ms)),
    };
    let user = |it: &UserRecord| UserView {
        enabled: it.is_enabled,
        roles: it.roles.iter().cloned().collect(),
        own: grant_to_wire(&it.direct_grant),
        has_password: !it.passwords.is_empty(),
        tokens: it.tokens.iter().map(token).collect(),
    };
    UsersView {
        login_required: app.node.token().is_set(),
        users: users.users.iter().map(|(name, it)| (name.clone(), user(it))).collect_map(),
        roles: users.roles.iter().map(|(name, it)| (name.clone(), grant_to_wire(it))).collect_map(),
    }
}
