//! Most clients send one ordinary command, or a few reads or writes of one shard, and then wait. Such commands need no
//! plan: they go directly into a [round](steadfast_service::keys::rounds), and their replies into the buffer. The
//! [pipeline](super::pipeline) takes over at the first thing that is unusual.

use std::vec::Drain;

use bytes::Bytes;
use futures_util::future::OptionFuture;
use steadfast_raft::node::api::RequestError;
use steadfast_service::keys::rounds::{ClientCalls, Served};
use steadfast_state::entry::call::RedisReply;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;

use super::batch::{BatchRun, RespShardBatchExecutor};
use super::clients::RedisClientDisconnected;
use super::dispatch::{ClassifiedRedisCommand, names_code};
use super::parser::{RespParser, RespRequest};
use super::pipeline::CommandPipeline;
use super::recycle::recycle_calls;
use super::session::{RedisSession, ReplyMode};
use super::wire::BufferedRedisConnection;
use crate::listener::SMALL_BYTES;

impl RedisSession {
    /// Runs the commands that have arrived together, and appends their replies to the connection's buffer.
    pub(super) async fn run_requests(
        &mut self,
        mut requests: Drain<'_, RespRequest>,
        parser: &mut RespParser,
        pipeline: &mut CommandPipeline,
        wire: &mut BufferedRedisConnection<impl AsyncRead + AsyncWrite + Unpin>,
    ) -> Result<(), RedisClientDisconnected> {
        let arrived = wire.stamp_input();
        self.port.clients.touch_last_request_time(&wire.client, arrived);
        self.log_out_if_revoked();

        // If all commands are ordinary, they join a round. None takes them if another node leads their shard.
        let classified = self.take_ordinary_calls(&mut requests, pipeline);
        let are_all_ordinary = classified.is_none() && requests.len() == 0;
        let time = arrived..arrived + self.port.timeout.duration;
        let lent = are_all_ordinary.then_some(&mut pipeline.lent_calls);
        let member = lent.and_then(|lent| self.login.node.keys().join_round(lent, self.consistency, time));
        let served = OptionFuture::from(member).await;

        // The usual case ends here.
        if let Some(Ok(served)) = &served
            && let Some(args) = self.reply_directly(&mut pipeline.lent_calls, (arrived, served), wire)
        {
            parser.reuse(args);
            return Ok(());
        }

        // The pipeline does the rest. It gets the round's results with the calls, so that it does not run them again.
        match served {
            Some(served) => Box::pin(self.hand_to_pipeline(pipeline, (arrived, served), wire)).await?,
            None => pipeline.push_lent_calls(),
        }
        self.execute_pipeline(classified, requests, pipeline, wire).await?;
        pipeline.recycle();
        pipeline.end_doubt_if(|| parser.is_idle() && wire.is_input_drained());
        Ok(())
    }

    /// Moves the first requests to the pipeline's lent calls, for as long as they are ordinary. Returns the next command
    /// if it has been classified.
    fn take_ordinary_calls(
        &mut self,
        requests: &mut Drain<'_, RespRequest>,
        pipeline: &mut CommandPipeline,
    ) -> Option<ClassifiedRedisCommand> {
        // Each of these states changes how a command runs or replies, which only the pipeline knows.
        if self.tracking.on.is_some()
            || self.allows_stale_reads
            || self.client.is_patient()
            || self.reply_mode == ReplyMode::SkipsNext
            || pipeline.is_in_doubt()
            || self.port.pause.is_possible()
        {
            return None;
        }

        let ClientCalls { calls, summaries, .. } = &mut pipeline.lent_calls;
        calls.reserve(requests.len());
        summaries.reserve(requests.len());
        while matches!(requests.as_slice().first(), Some(RespRequest::Command(args)) if !names_code(args))
            && let Some(RespRequest::Command(args)) = requests.next()
        {
            let classified = self.authorize_and_classify(args);
            let ClassifiedRedisCommand::Batched(prepared) = classified else { return Some(classified) };
            if !prepared.summary.is_ordinary || self.contested_keys(&prepared.call).is_some() {
                return Some(ClassifiedRedisCommand::Batched(prepared));
            }
            calls.push(prepared.call);
            summaries.push(prepared.summary);
        }
        None
    }

    /// Appends the replies that a round has given, if each call has one and they need no reserved memory. Then returns a
    /// list of arguments to use again.
    fn reply_directly<S>(
        &self,
        lent: &mut ClientCalls,
        (arrived, served): (Instant, &Served),
        wire: &mut BufferedRedisConnection<S>,
    ) -> Option<Vec<Bytes>> {
        let ClientCalls { calls, summaries, replies } = lent;
        let bytes: usize = replies.iter().map(RedisReply::approx_bytes).sum();
        if replies.len() < calls.len() || SMALL_BYTES < bytes || replies.iter().any(|it| it.failure().is_some()) {
            return None;
        }

        self.port.record_command_stats(calls, replies, &self.client, (served.at - arrived, served.stages));
        wire.has_written |= summaries[0].is_write;
        wire.replies.reserve(bytes + 8 * replies.len());
        for (call, reply) in calls.iter().zip(replies) {
            if !matches!(reply, RedisReply::Bytes(_) | RedisReply::Done) {
                call.null_arrays().mark(reply);
            }
            wire.replies.put(reply, self.protocol);
        }

        let args = std::mem::take(&mut calls[0].args);
        recycle_calls(lent);
        Some(args)
    }

    /// Leaves to the pipeline what a round has made of its lent calls.
    async fn hand_to_pipeline(
        &self,
        pipeline: &mut CommandPipeline,
        (arrived, served): (Instant, Result<Served, RequestError>),
        wire: &mut BufferedRedisConnection<impl AsyncWrite + Unpin>,
    ) -> Result<(), RedisClientDisconnected> {
        let stages = served.as_ref().ok().and_then(|served| served.stages);
        let result = served.map(|_| Ok(std::mem::take(&mut pipeline.lent_calls.replies)));
        let (client, node, consistency) = (&*self.client, &self.login.node, self.consistency);
        let sender = RespShardBatchExecutor { client, node, consistency, tracking: None };
        let run = BatchRun { result, took: arrived.elapsed(), stages };
        let wave = pipeline.adopt_run(&self.port, sender, run, &mut wire.memory).await;
        wire.has_written |= pipeline.has_written();
        pipeline.write_replies(&mut wire.replies, self.protocol);
        pipeline.make_room_after_wave(wave, wire).await
    }
}
