//! What nodes do together. Each part uses only those listed before it:
//!
//! | Part | Owns |
//! |---|---|
//! | [`placement`] | which nodes should hold which replicas |
//! | [`status`] | peers' reports, readiness, metrics |
//! | [`membership`] | following the cluster map, and changing it |
//! | [`bootstrap`] | creating a cluster |

pub(crate) mod bootstrap;
pub mod membership;
pub mod placement;
pub(crate) mod scrub;
pub mod status;
