//! `PUBLISH`. Its reply takes a round trip to the other nodes, so the messages of a pipeline or transaction are all
//! sent before the first reply is awaited.

use bytes::Bytes;
use steadfast_service::events::pubsub::{PendingPublishReply, SubscriptionKind};
use steadfast_state::entry::call::RedisReply;
use steadfast_state::failure::{Failure, FailureKind};

use super::command::{ConnectionCommandTable, is_keyword};
use super::reply::count_reply;
use super::session::RedisSession;

/// A message that was sent, or why it was not.
#[derive(Debug)]
pub(super) struct PendingPublish(Result<PendingPublishReply, Failure>);

impl PendingPublish {
    /// Sends the message of words that pass [`is_publish`](super::transaction::is_publish), if the client may.
    pub(super) async fn send(table: ConnectionCommandTable, session: &RedisSession, args: &[Bytes]) -> Self {
        if let Err(why) = table.check_acl_for_command(session, args).and_then(|()| session.check_command_served(args)) {
            return Self(Err(why));
        }
        let to =
            if is_keyword(&args[0], "PUBLISH") { SubscriptionKind::Channel } else { SubscriptionKind::ShardChannel };
        let sent = session.port.node.events().publish_and_count(to, &args[1], &args[2]).await;
        Self(sent.map_err(|error| error.to_string().into()))
    }

    pub(super) async fn reply(self) -> RedisReply {
        match self.0 {
            Ok(count) => match count.total().await {
                Ok(count) => count_reply(count),
                Err(why) => Failure::new(FailureKind::OutcomeUnknown, why.to_string()).into(),
            },
            Err(why) => why.into(),
        }
    }
}
