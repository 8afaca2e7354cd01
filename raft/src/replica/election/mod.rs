//! Who leads, and when to campaign.

pub mod backlog;
pub mod campaign;
pub mod gate;
pub mod leadership;
