//! What several test suites share. It knows nothing of the server, whose faults it must not repeat.

pub mod reference;
pub mod resp;
pub mod synopsis;
