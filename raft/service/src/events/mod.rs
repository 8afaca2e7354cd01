//! [`EventsHandle`]: messages on channels ([`pubsub`]) and changes of keys ([`watch`]).

use super::{Node, NodeInner};

pub mod pubsub;
pub mod watch;

/// Publishes messages, subscribes to channels, and follows the changes of keys.
#[derive(Clone, Copy, Debug)]
pub struct EventsHandle<'a> {
    node: &'a Node,
    inner: &'a NodeInner,
}

impl Node {
    pub fn events(&self) -> EventsHandle<'_> {
        EventsHandle { node: self, inner: &self.inner }
    }
}
