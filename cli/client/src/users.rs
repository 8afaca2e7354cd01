//! Administration of users, tokens, roles and namespaces.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::Method;

use super::{ApiRequest, Client, ClientError};
use crate::api::namespace::{NamespaceRequest, NamespacesView};
use crate::api::users::{AclRulesRequest, NewToken, RoleRequest, TokenRequest, UserRequest, UsersView};

const PATH_ESCAPE_SET: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'_').remove(b'-').remove(b'@');

impl Client {
    /// Returns all users and roles.
    pub async fn users(&self) -> Result<UsersView, ClientError> {
        self.send(ApiRequest::get_node_local("/v1/users")).await?.parse_json(false)
    }

    /// Creates or replaces a role.
    pub async fn set_role(&self, name: &str, role: &RoleRequest) -> Result<UsersView, ClientError> {
        let call =
            ApiRequest { method: Method::PUT, ..ApiRequest::post_json(escaped_url_path(&["roles", name]), role) };
        self.send(call).await?.parse_json(true)
    }

    /// Deletes a role that no user has.
    pub async fn delete_role(&self, name: &str) -> Result<UsersView, ClientError> {
        self.send(ApiRequest::new(Method::DELETE, escaped_url_path(&["roles", name]))).await?.parse_json(true)
    }

    /// Creates or changes a user.
    pub async fn set_user(&self, name: &str, user: &UserRequest) -> Result<UsersView, ClientError> {
        let call = |user| ApiRequest::post_json(escaped_url_path(&["users", name]), user);
        let password = user.password.as_ref().map(|_| "PASSWORD".to_owned());
        let shown = UserRequest { password, ..user.clone() };
        self.send(ApiRequest { shown_body: Some(call(&shown).body), ..call(user) }).await?.parse_json(true)
    }

    /// Creates a user from the rules of Redis's ACL, or replaces one that has neither roles nor tokens.
    pub async fn import_user(&self, name: &str, rules: &AclRulesRequest) -> Result<UsersView, ClientError> {
        let call = ApiRequest::post_json(escaped_url_path(&["users", name, "acl"]), rules);
        self.send(ApiRequest { method: Method::PUT, shown_body: Some("RULES".into()), ..call }).await?.parse_json(true)
    }

    /// Deletes a user, with its tokens.
    pub async fn delete_user(&self, name: &str) -> Result<UsersView, ClientError> {
        self.send(ApiRequest::new(Method::DELETE, escaped_url_path(&["users", name]))).await?.parse_json(true)
    }

    /// Makes a token for a user.
    pub async fn create_token(&self, user: &str, name: &str, token: &TokenRequest) -> Result<NewToken, ClientError> {
        self.send(ApiRequest::post_json(escaped_url_path(&["users", user, "tokens", name]), token))
            .await?
            .parse_json(true)
    }

    /// Revokes a token, and any older token that it is replacing.
    pub async fn revoke_token(&self, user: &str, name: &str) -> Result<UsersView, ClientError> {
        self.send(ApiRequest::new(Method::DELETE, escaped_url_path(&["users", user, "tokens", name])))
            .await?
            .parse_json(true)
    }

    /// Returns all namespaces.
    pub async fn namespaces(&self) -> Result<NamespacesView, ClientError> {
        self.send(ApiRequest::get_node_local(escaped_url_path(&["namespaces"]))).await?.parse_json(false)
    }

    /// Creates a namespace, or replaces all its settings.
    pub async fn set_namespace(&self, name: &str, settings: &NamespaceRequest) -> Result<NamespacesView, ClientError> {
        let call = ApiRequest::post_json(escaped_url_path(&["namespaces", name]), settings);
        self.send(ApiRequest { method: Method::PUT, ..call }).await?.parse_json(true)
    }

    /// Deletes a namespace. Its keys stay.
    pub async fn delete_namespace(&self, name: &str) -> Result<NamespacesView, ClientError> {
        self.send(ApiRequest::new(Method::DELETE, escaped_url_path(&["namespaces", name]))).await?.parse_json(true)
    }
}

fn escaped_url_path(parts: &[&str]) -> String {
    let parts = parts.iter().map(|part| utf8_percent_encode(part, PATH_ESCAPE_SET).to_string());
    format!("/v1/{}", parts.collect::<Vec<_>>().join("/"))
}
