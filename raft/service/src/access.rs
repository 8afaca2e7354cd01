//! Authorization. A [`Node`] that acts for an [`AuthenticatedCaller`] refuses what that user may not do, in any
//! protocol. Checks use the local map, so they need no quorum and apply to open connections too.

use std::fmt;
use std::sync::Arc;

use steadfast_io::transport::token::PresentedToken;
use steadfast_raft::node::api::RequestError;
use steadfast_state::entry::access::{SecretHash, UserDirectory, UserRecord, UserRights};
use steadfast_state::permissions::AccessDenied;

use super::Node;

/// A logged-in client on whose behalf a [`Node`] acts, and whose rights it checks at each request.
pub struct AuthenticatedCaller {
    pub credential: CallerCredential,
    /// Called each time the client is refused something.
    pub on_denied: Box<dyn Fn(&AccessDenied) + Send + Sync>,
}

/// What a client has logged in with. The login ends when that is no longer accepted.
pub enum CallerCredential {
    /// The name of a user, and the hash of the password or token that was presented.
    User(String, SecretHash),
    /// It allows everything, and depends on no user's record.
    ClusterToken(PresentedToken),
}

impl fmt::Debug for CallerCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::User(name, _) => name.as_str(),
            Self::ClusterToken(_) => "the cluster token",
        })
    }
}

impl fmt::Debug for AuthenticatedCaller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Caller({:?})", self.credential)
    }
}

impl Node {
    /// Returns a handle of this node that is limited to the rights of `caller`.
    pub fn acting_for(&self, caller: AuthenticatedCaller) -> Self {
        Self { caller: Some(Arc::new(caller)), ..self.clone() }
    }

    /// Whether this handle acts for a user.
    pub fn acts_for_user(&self) -> bool {
        self.caller.as_ref().is_some_and(|caller| matches!(caller.credential, CallerCredential::User(..)))
    }

    /// Returns a handle without the limits of this one's user, for work whose rights have been checked.
    #[must_use]
    pub fn with_full_rights(&self) -> Self {
        Self { caller: None, ..self.clone() }
    }

    /// Returns what the caller may do now. `None`: everything.
    pub fn caller_rights_if_restricted(&self) -> Result<Option<UserRights>, AccessDenied> {
        Ok(self.read_user(|_, user, users| users.rights_of(user))?.filter(|rights| !rights.is_admin()))
    }

    /// Returns the caller's [identity](UserRecord::identity), which is empty unless the caller is a user.
    pub(super) fn caller_identity(&self) -> Result<String, AccessDenied> {
        let identity = self.read_user(|name, user, _| user.identity(name));
        identity.map(Option::unwrap_or_default).inspect_err(|denied| self.report_denied(denied))
    }

    /// Checks that the login still holds, and reads the name and record of its user. `None`: the caller is no user.
    fn read_user<T>(
        &self,
        read: impl FnOnce(&str, &UserRecord, &UserDirectory) -> T,
    ) -> Result<Option<T>, AccessDenied> {
        let Some(caller) = &self.caller else { return Ok(None) };
        match &caller.credential {
            CallerCredential::ClusterToken(token) if self.token().accepts(token) => Ok(None),
            CallerCredential::ClusterToken(_) => Err(AccessDenied::Login),
            CallerCredential::User(name, secret) => {
                let table = self.inner.ctx.routing_table();
                let users = table.cluster_map().users();
                // A new user of the same name has other secrets, and is not taken for the caller.
                let user = users.users.get(name).filter(|it| it.accepts_secret(secret, self.wall_ms()));
                Ok(Some(read(name, user.ok_or(AccessDenied::Login)?, users)))
            }
        }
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
