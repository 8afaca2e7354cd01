//! Who a request is for, and where that is checked.
//!
//! A [`Node`] that acts for a [`Caller`] refuses what that user may not do with keys, whichever protocol asks. Each
//! check looks the user up in this node's copy of the map: that needs no majority, and a change of rights holds for
//! open connections as soon as the map has it.

use std::fmt;
use std::sync::Arc;

use tokio::time::Instant;

use super::Node;
use super::api::{Refusal, RequestError};
use crate::command::access::{Rights, SecretHash, Users};
use crate::command::meta::MetaCommand;
use crate::data::access::Denied;

/// A user that has logged in.
pub struct Caller {
    /// Its name.
    pub user: String,
    /// The password or token that it showed. The login ends when the user no longer has it.
    pub secret: SecretHash,
    /// Hears of each refusal.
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
    /// Returns the same node, which does only what this user may.
    pub fn acting_for(&self, caller: Caller) -> Self {
        Self { caller: Some(Arc::new(caller)), ..self.clone() }
    }

    /// Returns what its caller may do now. `None`: everything.
    pub fn rights(&self) -> Result<Option<Rights>, Denied> {
        let Some(caller) = &self.caller else { return Ok(None) };
        let table = self.inner.table();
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

    pub(super) fn report(&self, denied: &Denied) {
        if let Some(caller) = &self.caller {
            (caller.on_denied)(denied);
        }
    }

    /// Returns users and roles as this node knows them, or why it knows none yet.
    pub fn users(&self) -> Result<Arc<Users>, Refusal> {
        let table = self.inner.table();
        if table.is_known() {
            Ok(Arc::clone(table.meta().users()))
        } else {
            Err(self.inner.no_replica())
        }
    }

    /// Returns them with every change that was acknowledged before.
    pub async fn newest_users(&self, deadline: Instant) -> Result<Arc<Users>, RequestError> {
        Ok(Arc::clone(self.inner.newest_settings(deadline).await?.meta().users()))
    }

    /// Replaces users and roles by an edited copy. Returns `false` if they have changed since the copy was made.
    pub async fn replace_users(
        &self,
        edited: Users,
        deadline: Instant,
    ) -> Result<bool, RequestError> {
        let next = Users { version: edited.version + 1, ..edited };
        self.inner.change_settings(MetaCommand::Users(Arc::new(next)), deadline).await
    }
}
