//! What this release has added to the one before it. A cluster uses a feature once all its nodes have it (decision 7).
//!
//! A feature lasts for one release. Raising [`ReleaseVersion::PREVIOUS`] fails the build until the rows of that release
//! are deleted, and the compiler then names each use. What replaying an old log needs lasts for ever, and is listed in
//! `raft/state/src/rules.rs`.

use crate::types::ReleaseVersion;

macro_rules! features {
    ($($(#[$doc:meta])+ $name:ident: $release:ident,)*) => {
        /// Something that the nodes of the previous release would not understand.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Feature {
            $($(#[$doc])+ $name,)*
        }

        impl Feature {
            /// Returns the release that brought the feature.
            #[inline]
            pub const fn release(self) -> ReleaseVersion {
                match self {
                    $(Self::$name => ReleaseVersion::$release,)*
                }
            }
        }

        $(const _: () = assert!(
            ReleaseVersion::PREVIOUS.precedes(ReleaseVersion::$release),
            concat!("every node has Feature::", stringify!($name), ": delete it, with the code for nodes that lack it"),
        );)*
    };
}

// Each row is a doc comment, and then `Name: V0_7,`.
features! {
    /// A new cluster's claims and first map say that its shards are automatic.
    AutoShardsAtBootstrap: V0_7,
    /// Several keys of one slot can be read in one request.
    KeysOfSlot: V0_7,
    /// Nodes measure their links, and tell each other the rates.
    LinkRates: V0_7,
    /// A listing can leave out ephemeral keys.
    ListsOfLastingKeys: V0_7,
    /// Entries hold the messages of scripts and transactions.
    LoggedMessages: V0_7,
    /// A value can be marked as memcached's, and a flush can spare the others.
    MemcachedItems: V0_7,
    /// `OBJECT SESSION` names the session of an ephemeral key.
    SessionsOfKeys: V0_7,
    /// A namespace can cover all databases.
    NamespacesInAllDatabases: V0_7,
    /// Published messages are numbered, so that they can be sent to a node again.
    NumberedMessages: V0_7,
    /// A write can be refused for the memory that it takes while it runs.
    RequestBudgets: V0_7,
    /// The cluster map says which nodes were told that they may stop.
    StopReservations: V0_7,
}

impl ReleaseVersion {
    #[inline]
    pub fn has(self, feature: Feature) -> bool {
        feature.release() <= self
    }
}
