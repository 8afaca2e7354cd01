//! The reply to `SYNC`: a backup, turned into an RDB file on its way to the client.
//!
//! Its length is not known in advance, so it comes between two marks, as from a Redis that replicates without a disk. The
//! reply cannot say what has no form in it, so the node logs that.
//!
//! One key at a time is decoded whole. If the node has no room for that, the file breaks off.

use anyhow::Context;
use steadfast_backup::rdb::{RdbConverter, RdbSelection};
use steadfast_codec::limits;
use steadfast_service::Node;
use steadfast_service::admin::backup::{BackupError, BackupKind, BackupStream};
use steadfast_state::commands::key::dump::serialize::FieldDeadlines;
use steadfast_state::failure::Failure;
use steadfast_sys::runtime::spawn_blocking;
use tokio::io::AsyncWrite;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::clients::RedisClientDisconnected;
use super::reply::{RespVersion, request_error_reply};
use super::wire::BufferedRedisConnection;

/// A key up to this size is copied whatever room the node has.
const SMALL_KEY_BYTES: u64 = 4 << 20;

pub(super) async fn send_rdb_file(
    node: &Node,
    protocol: RespVersion,
    wire: &mut BufferedRedisConnection<impl AsyncWrite + Unpin>,
) -> Result<(), RedisClientDisconnected> {
    wire.send_replies(0).await?;
    let converter = RdbConverter::new(RdbSelection::all(FieldDeadlines::ForRedis));
    match node.admin().begin_backup(BackupKind::Plain, Instant::now() + limits::TIMEOUT_MAX).await {
        Ok(backup) => send_converted(node, backup, converter, wire).await.map_err(|error| {
            tracing::warn!(address = %wire.client.address(), "an RDB file cannot be completed: {error:#}");
            RedisClientDisconnected
        }),
        Err(error @ BackupError::PartialCopy) => {
            wire.replies.put(&Failure::parse(&format!("LOADING {error}")).into(), protocol);
            Ok(())
        }
        Err(error @ BackupError::ShardsBusy) => {
            wire.replies.put(&Failure::parse(&format!("TRYAGAIN {error}")).into(), protocol);
            Ok(())
        }
        Err(BackupError::Request(error)) => {
            wire.replies.put(&request_error_reply(&error).into(), protocol);
            Ok(())
        }
    }
}

async fn send_converted(
    node: &Node,
    mut backup: BackupStream,
    mut converter: RdbConverter,
    wire: &mut BufferedRedisConnection<impl AsyncWrite + Unpin>,
) -> anyhow::Result<()> {
    // Random, so that no value can pass for the end.
    let mark = format!("{:020}{:020}", getrandom::u64()?, getrandom::u64()?);
    wire.replies.put_raw(format!("$EOF:{mark}\r\n").as_bytes());
    while let Some(chunk) = backup.next_chunk().await? {
        let has_room = converter.pending_bytes() < SMALL_KEY_BYTES || node.admin().has_room_for(SMALL_KEY_BYTES);
        anyhow::ensure!(
            has_room,
            "memory_limit leaves no room to copy a large key; use `steadfast export --format rdb`"
        );
        let (sender, mut pieces) = mpsc::channel(1);
        let converted = spawn_blocking(move || {
            // The receiver is gone only if the client is.
            converter.feed(&chunk, &mut |piece| drop(sender.blocking_send(piece))).map(|()| converter)
        });
        while let Some(piece) = pieces.recv().await {
            wire.replies.put_shared(piece.into());
            wire.send_replies(0).await.ok().context("the client has left")?;
        }
        converter = converted.await??;
    }
    let (last, summary) = converter.finish()?;
    summary.left_out.stderr_message().inspect(|what| tracing::warn!("an RDB file for a client has {what}"));
    wire.replies.put_raw(&last);
    wire.replies.put_raw(mark.as_bytes());
    Ok(())
}
