//! Which commands wait for the invalidations of earlier writes.
//!
//! Behind a read, such an invalidation would make the client drop a reply that is up to date. And a client may take the
//! reply to a `PING` to mean that it has heard of all earlier writes. Only the writes through this node are waited for:
//! asking about the others would cost each read a second round trip.

use std::pin::pin;

use tokio::io::AsyncWrite;

use super::connection::push_while;
use crate::resp::command::is_keyword;
use crate::resp::dispatch::ClassifiedRedisCommand;
use crate::resp::session::RedisSession;
use crate::resp::wire::BufferedRedisConnection;

impl RedisSession {
    /// Whether a command should wait for invalidations. If so, they are among those that the next replies wait for.
    pub(in crate::resp) fn expect_invalidations(&mut self, command: &ClassifiedRedisCommand) -> bool {
        let Some(on) = &mut self.tracking.on else { return false };
        match command {
            ClassifiedRedisCommand::Batched(prepared) => on.expect_invalidations([&prepared.call]),
            ClassifiedRedisCommand::Split(split) => on.expect_invalidations(split.subcalls.iter().flatten()),
            ClassifiedRedisCommand::Connection(args) => match self.transaction.queued() {
                Some((calls, _)) => is_keyword(&args[0], "EXEC") && on.expect_invalidations(calls),
                None => is_keyword(&args[0], "PING") && on.expect_all_invalidations(),
            },
            ClassifiedRedisCommand::Blocking(..) | ClassifiedRedisCommand::Refused(_) => false,
        }
    }

    /// Waits for the expected invalidations, and sends others meanwhile.
    pub(in crate::resp) async fn wait_for_invalidations(
        &mut self,
        wire: &mut BufferedRedisConnection<impl AsyncWrite + Unpin>,
    ) {
        // A push would take along the reply to a write, ahead of its invalidation.
        let receiver = self.tracking.receiver(self.protocol).filter(|_| !wire.has_written);
        let Some(on) = &mut self.tracking.on else { return };
        let reported = pin!(on.after_writes());
        push_while(receiver, reported, &mut wire.replies, &mut wire.stream).await;
    }
}
