//! What nodes do together. Each module uses only those listed before it:
//!
//! | Module | Owns |
//! |---|---|
//! | [`placement`] | which nodes should hold which replicas |
//! | [`status`] | peers' reports, readiness, metrics |
//! | [`scrub`] | checking files, and comparing replicas |
//! | [`membership`] | following the cluster map, and changing it |
//! | [`bootstrap`] | creating a cluster |

pub mod bootstrap;
mod erasure;
pub mod membership;
pub mod placement;
pub(crate) mod scrub;
pub mod status;
