//! The locks that a client's sessions hold or are about to, as far as it knows. A session has one claim on a lock, so its
//! calls on that lock take turns.

use std::collections::BTreeMap;

use tokio::sync::watch;

/// The locks that a client's sessions hold, acquire or release, by session and lock name. Clones share the map.
#[derive(Clone, Debug, Default)]
pub(super) struct Claims(watch::Sender<BTreeMap<(u64, String), Phase>>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// A call has its turn.
    Changing,
    Held {
        token: u64,
    },
}

/// One call's exclusive right to acquire or release a lock for a session, until this value is dropped.
#[derive(Debug)]
pub(super) struct Turn {
    claims: Claims,
    claim: (u64, String),
    /// The token with which the session holds the lock. The next turn begins with what this turn leaves in the field.
    pub(super) held: Option<u64>,
}

impl Claims {
    pub(super) async fn turn(&self, session: u64, name: &str) -> Turn {
        let (mut changes, claim) = (self.0.subscribe(), (session, name.to_owned()));
        let held = loop {
            match self.change_quietly(|phases| phases.insert(claim.clone(), Phase::Changing)) {
                None => break None,
                Some(Phase::Held { token }) => break Some(token),
                Some(Phase::Changing) => changes.changed().await.expect("the sender is here"),
            }
        };
        Turn { claims: self.clone(), claim, held }
    }

    /// Forgets that `session` holds the lock with `token`, after a release by a call that had no `Turn`.
    pub(super) fn forget_grant(&self, session: u64, name: &str, token: u64) {
        let claim = (session, name.to_owned());
        self.change_quietly(|phases| {
            if phases.get(&claim) == Some(&Phase::Held { token }) {
                phases.remove(&claim);
            }
        });
    }

    pub(super) fn forget_session(&self, session: u64) {
        self.change_quietly(|phases| phases.retain(|(its, _), _| *its != session));
    }

    /// Changes the recorded states of locks and wakes nobody: calls that wait for a `Turn` need to wake only when one
    /// ends.
    fn change_quietly<T>(&self, change: impl FnOnce(&mut BTreeMap<(u64, String), Phase>) -> T) -> T {
        let mut result = None;
        self.0.send_if_modified(|phases| {
            result = Some(change(phases));
            false
        });
        result.expect("the closure has run")
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.claims.0.send_modify(|phases| {
            phases.remove(&self.claim);
            phases.extend(self.held.map(|token| (self.claim.clone(), Phase::Held { token })));
        });
    }
}
