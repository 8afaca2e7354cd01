//! Authorization. A [`Node`] that acts for a [`Caller`] refuses what that user may not do, in any
//! protocol. Checks use the local map, so they need no quorum and apply to open connections too.

use std::fmt;
use std::sync::Arc;

use steadfast_state::entry::access::{Rights, SecretHash};
use steadfast_state::permissions::Denied;

use super::Node;
use crate::node::api::{Refusal, RequestError};

/// A user that has logged in.
pub struct Caller {
    /// Its name.
    pub user: String,
    /// The password or token that it showed. The login ends when the user no longer has it.
    pub secret: SecretHash,
    /// Called for each refusal.
    pub on_denied: Box<dyn Fn(&Denied) + Send + Sync>,
}

impl fmt::Debug for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Caller({})", self.user)
    }
}

impl From<Denied> for Refusal {
    fn from(denied: Denied) -> Self {
        Self::Forbidden { why: denied.to_string() }
    }
}

impl From<Denied> for RequestError {
    fn from(denied: Denied) -> Self {
        Self::NotApplied(denied.into())
    }
}

impl Node {
    /// Returns a handle limited to this user's rights.
    pub fn acting_for(&self, caller: Caller) -> Self {
        Self { caller: Some(Arc::new(caller)), ..self.clone() }
    }

    /// Returns what its caller may do now. `None`: everything.
    pub fn rights(&self) -> Result<Option<Rights>, Denied> {
        let Some(caller) = &self.caller else { return Ok(None) };
        let table = self.inner.ctx.table();
        let users = table.meta().users();
        let user = users.users.get(&caller.user);
        let user = user.filter(|it| it.accepts(&caller.secret, self.wall_ms()));
        Ok(Some(users.rights(user.ok_or(Denied::Login)?)).filter(|rights| !rights.is_admin()))
    }

    /// Applies a check to its caller's rights, unless they allow everything, and reports a refusal.
    pub fn permit<T>(
        &self,
        check: impl FnOnce(&Rights) -> Result<T, Denied>,
    ) -> Result<Option<T>, Denied> {
        let checked = self.rights().and_then(|rights| rights.as_ref().map(check).transpose());
        checked.inspect_err(|denied| self.report(denied))
    }

    pub(crate) fn report(&self, denied: &Denied) {
        if let Some(caller) = &self.caller {
            (caller.on_denied)(denied);
        }
    }
}
