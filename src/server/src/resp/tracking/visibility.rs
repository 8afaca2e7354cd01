//! Which keys a user may learn of through tracking: those that it may read or watch, in their database.

use std::sync::Arc;

use bytes::Bytes;
use steadfast_codec::types::{Database, Key};
use steadfast_state::commands::{CommandHandler, KeySpec, OPERATIONS};
use steadfast_state::entry::access::{RolePermissions, UserRights};
use steadfast_state::permissions::{AccessDenied, CommandPermission, RequiredAccess};
use steadfast_sys::mutant::Mutant;

/// A user's rights, without the prefixes of grants that allow no command that reads. `None`: all keys.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct VisibleKeys(Option<UserRights>);

impl VisibleKeys {
    pub(super) fn new(rights: Option<&UserRights>) -> Self {
        let narrow = |grant: &Arc<RolePermissions>| {
            if allows_a_read(&UserRights(vec![Arc::clone(grant)])) {
                return Arc::clone(grant);
            }
            RolePermissions { read: Vec::new(), write: Vec::new(), ..RolePermissions::clone(grant) }.into()
        };
        Self(rights.map(|rights| UserRights(rights.0.iter().map(narrow).collect())))
    }

    pub(super) fn contains(&self, key: &Key) -> bool {
        self.0.as_ref().is_none_or(|rights| {
            let db = if Mutant::TrackingIgnoresDatabase.is_enabled() { Database::ZERO } else { key.db() };
            covers(&rights.in_db(db), key.as_bytes())
        })
    }
}

fn allows_a_read(rights: &UserRights) -> bool {
    let reads = (1..)
        .zip(OPERATIONS)
        .filter(|(_, it)| matches!(it.handler, CommandHandler::Read(_)) && it.keys != KeySpec::NONE);
    reads.map(|(number, _)| CommandPermission::for_command(number)).any(|read| rights.check_access(&read, []).is_ok())
}

fn covers(rights: &UserRights, name: &[u8]) -> bool {
    [RequiredAccess::Read, RequiredAccess::Watch].into_iter().any(|need| rights.has_prefix_for(need, name))
}

/// Checks that a user may learn the names of all keys with these prefixes, in some database.
pub(in crate::resp) fn check_prefixes(rights: &UserRights, prefixes: &[Bytes]) -> Result<(), AccessDenied> {
    let VisibleKeys(visible) = VisibleKeys::new(Some(rights));
    let may_learn = |rights: &UserRights, prefix: &[u8]| {
        rights.has_prefix_for(RequiredAccess::Watch, prefix)
            || rights.check_access(&CommandPermission::SCAN, [prefix]).is_ok()
    };
    let is_allowed = visible.is_none_or(|rights| prefixes.iter().all(|prefix| may_learn(&rights, prefix)));
    if is_allowed { Ok(()) } else { Err(AccessDenied::Key("CLIENT")) }
}
