//! The reply to `SYNC`: a backup, turned into an RDB file on its way to the client.
//!
//! Its length is not known in advance, so it comes between two marks, as from a Redis that replicates without a disk. The
//! reply cannot say what has no form in it, so the node logs that.

use anyhow::Context;
use steadfast_backup::rdb::{RdbConverter, RdbSelection};
use steadfast_codec::limits;
use steadfast_service::Node;
use steadfast_service::admin::backup::{BackupKind, BackupStream};
use steadfast_state::commands::key::dump::serialize::FieldDeadlines;
use steadfast_sys::runtime::spawn_blocking;
use tokio::io::AsyncWrite;
use tokio::time::Instant;

use super::clients::RedisClientDisconnected;
use super::reply::{RespVersion, request_error_reply};
use super::wire::BufferedRedisConnection;

pub(super) async fn send_rdb_file(
    node: &Node,
    protocol: RespVersion,
    wire: &mut BufferedRedisConnection<impl AsyncWrite + Unpin>,
) -> Result<(), RedisClientDisconnected> {
    wire.send_replies(0).await?;
    let converter = RdbConverter::new(RdbSelection::all(FieldDeadlines::ForRedis));
    match node.admin().begin_backup(BackupKind::Plain, Instant::now() + limits::TIMEOUT_MAX).await {
        Ok(backup) => send_converted(backup, converter, wire).await.map_err(|error| {
            tracing::warn!(address = %wire.client.address(), "an RDB file cannot be completed: {error:#}");
            RedisClientDisconnected
        }),
        Err(error) => {
            wire.replies.put(&request_error_reply(&error).into(), protocol);
            Ok(())
        }
    }
}

async fn send_converted(
    mut backup: BackupStream,
    mut converter: RdbConverter,
    wire: &mut BufferedRedisConnection<impl AsyncWrite + Unpin>,
) -> anyhow::Result<()> {
    // Random, so that no value can pass for the end.
    let mark = format!("{:020}{:020}", getrandom::u64()?, getrandom::u64()?);
    wire.replies.put_raw(format!("$EOF:{mark}\r\n").as_bytes());
    while let Some(chunk) = backup.next_chunk().await? {
        let convert = move || {
            let mut pieces = Vec::new();
            converter.feed(&chunk, &mut |piece| pieces.push(piece)).map(|()| (converter, pieces))
        };
        let pieces;
        (converter, pieces) = spawn_blocking(convert).await??;
        for piece in pieces {
            wire.replies.put_shared(piece.into());
            wire.send_replies(0).await.ok().context("the client has left")?;
        }
    }
    let (last, summary) = converter.finish()?;
    summary.left_out.stderr_message().inspect(|what| tracing::warn!("an RDB file for a client has {what}"));
    wire.replies.put_raw(&last);
    wire.replies.put_raw(mark.as_bytes());
    Ok(())
}
