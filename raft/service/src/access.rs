//! Authorization. A [`Node`] that acts for an [`AuthenticatedCaller`] refuses what that user may not do, in any
//! protocol. Checks use the local map, so they need no quorum and apply to open connections too.

use std::fmt;
use std::sync::Arc;

use steadfast_raft::node::api::RequestError;
use steadfast_state::entry::access::{SecretHash, UserDirectory, UserRecord, UserRights};
use steadfast_state::permissions::AccessDenied;

use super::Node;

/// A logged-in user on whose behalf a [`Node`] acts, and whose rights it checks at each request.
pub struct AuthenticatedCaller {
    pub user: String,
    /// The hash of the password or token that was presented. The login ends when the user no longer has that secret.
    pub secret: SecretHash,
    /// Called each time the user is refused something.
    pub on_denied: Box<dyn Fn(&AccessDenied) + Send + Sync>,
}

impl AuthenticatedCaller {
    /// Finds the caller's record. A new user of the same name has other secrets, and is not taken for the caller.
    fn find_in<'a>(&self, users: &'a UserDirectory, now_ms: u64) -> Result<&'a UserRecord, AccessDenied> {
        users.users.get(&self.user).filter(|it| it.accepts_secret(&self.secret, now_ms)).ok_or(AccessDenied::Login)
    }
}

impl fmt::Debug for AuthenticatedCaller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Caller({})", self.user)
    }
}

impl Node {
    /// Returns a handle of this node that is limited to the rights of `caller`.
    pub fn acting_for(&self, caller: AuthenticatedCaller) -> Self {
        Self { caller: Some(Arc::new(caller)), ..self.clone() }
    }

    /// Whether this handle acts for a user.
    pub fn has_caller(&self) -> bool {
        self.caller.is_some()
    }

    /// Returns a handle without the limits of this one's user, for work whose rights have been checked.
    #[must_use]
    pub fn with_full_rights(&self) -> Self {
        Self { caller: None, ..self.clone() }
    }

    /// Returns what the caller may do now. `None`: everything.
    pub fn caller_rights_if_restricted(&self) -> Result<Option<UserRights>, AccessDenied> {
        let Some(caller) = &self.caller else { return Ok(None) };
        let table = self.inner.ctx.routing_table();
        let users = table.cluster_map().users();
        Ok(Some(users.rights_of(caller.find_in(users, self.wall_ms())?)).filter(|rights| !rights.is_admin()))
    }

    /// Returns the caller's [identity](UserRecord::identity), which is empty without a login.
    pub(super) fn caller_identity(&self) -> Result<String, AccessDenied> {
        let Some(caller) = &self.caller else { return Ok(String::new()) };
        let table = self.inner.ctx.routing_table();
        let user = caller.find_in(table.cluster_map().users(), self.wall_ms());
        user.map(|user| user.identity(&caller.user)).inspect_err(|denied| self.report_denied(denied))
    }

    /// Applies a check to the caller's rights, unless they allow everything, and reports a refusal.
    pub fn authorize<T>(
        &self,
        check: impl FnOnce(&UserRights) -> Result<T, AccessDenied>,
    ) -> Result<Option<T>, AccessDenied> {
        if self.caller.is_none() {
            return Ok(None);
        }
        let checked = self.caller_rights_if_restricted().and_then(|rights| rights.as_ref().map(check).transpose());
        checked.inspect_err(|denied| self.report_denied(denied))
    }

    pub(crate) fn report_denied(&self, denied: &AccessDenied) {
        if let Some(caller) = &self.caller {
            (caller.on_denied)(denied);
        }
    }

    /// Returns the identity of the user whose sessions the caller may use. `None`: anyone's.
    pub(super) fn restricted_user(&self) -> Result<Option<String>, RequestError> {
        Ok(self.authorize(|_| Ok(()))?.map(|()| self.caller_identity()).transpose()?)
    }
}
