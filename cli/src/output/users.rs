//! Users, roles and new tokens.

use serde_json::{Value, json};
use steadfast_client::api::units::format_largest_unit;
use steadfast_client::api::users::{GrantView, NewToken, TokenView, UserView, UsersView};

use super::style::TerminalStyle;
use super::table::table_fitted_to_width;

#[derive(Clone, Debug)]
pub enum AclCliOutput {
    Users(UsersView),
    Imported { view: UsersView, left_out: Vec<String> },
    Roles(UsersView),
    Token(NewToken),
    Deleted,
}

impl AclCliOutput {
    pub(super) fn stderr_message(&self) -> Option<String> {
        let said = match self {
            Self::Users(view) | Self::Roles(view) | Self::Imported { view, .. } if !view.login_required => {
                "warning: the nodes have no --token-file, so unauthenticated clients have full \
                 access"
            }
            Self::Imported { left_out, .. } if !left_out.is_empty() => {
                "to change a rule, save `redis-cli ACL LIST` in a file, edit that, and import the file"
            }
            Self::Token(_) => "keep this token: it cannot be shown again",
            Self::Users(_) | Self::Roles(_) | Self::Imported { .. } | Self::Deleted => return None,
        };
        Some(said.to_owned())
    }

    pub(super) fn to_table(&self, style: TerminalStyle) -> String {
        match self {
            Self::Users(view) => {
                let rows = view
                    .users
                    .iter()
                    .map(|(name, it)| vec![name.clone(), format_user_roles(it), format_login_methods(it)]);
                table_fitted_to_width(&["USER", "ROLES", "LOGS IN BY"], rows.collect(), &[], style)
            }
            Self::Imported { view, left_out } => {
                let table = (!view.users.is_empty()).then(|| Self::Users(view.clone()).to_table(style));
                Vec::from_iter(table.into_iter().chain(left_out.iter().map(|it| format!("left out {it}")))).join("\n")
            }
            Self::Roles(view) => {
                let rows = view.roles.iter().map(|(name, it)| vec![name.clone(), it.to_string()]);
                table_fitted_to_width(&["ROLE", "ALLOWS"], rows.collect(), &[], style)
            }
            Self::Token(_) | Self::Deleted => self.to_raw(),
        }
    }

    /// Returns the names of the users or roles, or a new token, for scripts.
    pub(super) fn to_raw(&self) -> String {
        match self {
            Self::Users(view) | Self::Imported { view, .. } => {
                view.users.keys().map(|name| format!("{name}\n")).collect()
            }
            Self::Roles(view) => view.roles.keys().map(|name| format!("{name}\n")).collect(),
            Self::Token(new) => new.token.clone(),
            Self::Deleted => "deleted".to_owned(),
        }
    }

    pub(super) fn to_json(&self) -> Value {
        match self {
            Self::Users(view) => json!({ "users": view.users }),
            Self::Imported { view, left_out } => json!({ "users": view.users, "left_out": left_out }),
            Self::Roles(view) => json!({ "roles": view.roles }),
            Self::Token(new) => json!(new),
            Self::Deleted => json!({ "deleted": true }),
        }
    }
}

fn format_user_roles(user: &UserView) -> String {
    let own = (user.own != GrantView::default()).then(|| format!("({})", user.own));
    let all: Vec<_> = user.roles.iter().cloned().chain(own).collect();
    if all.is_empty() { "-".to_owned() } else { all.join(", ") }
}

fn format_login_methods(user: &UserView) -> String {
    let password = user.has_password.then(|| "password".to_owned());
    let all: Vec<_> = password.into_iter().chain(user.tokens.iter().map(format_token_name_and_expiry)).collect();
    match (user.enabled, all.is_empty()) {
        (false, _) => "nothing: it is disabled".to_owned(),
        (true, true) => "nothing yet: see `steadfast token create`".to_owned(),
        (true, false) => all.join(", "),
    }
}

fn format_token_name_and_expiry(token: &TokenView) -> String {
    match (&token.name, token.expires_in_ms) {
        (name, None) => format!("token {name}"),
        (name, Some(0)) => format!("token {name} (expired)"),
        (name, Some(ms)) => format!("token {name} ({} left)", format_largest_unit(ms)),
    }
}
