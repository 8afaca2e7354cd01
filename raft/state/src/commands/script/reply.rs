//! The shape of a script's reply. It goes into the log, so every replica must be able to decode it.

use steadfast_codec::types::ReleaseVersion;

use super::ScriptScratchKeyspace;
use crate::entry::call::{RedisReply, SCRIPT_DEPTH_MAX};

/// The nesting that releases before 0.6 decode, including the level of the messages.
const V0_5_DEPTH_MAX: u16 = 32;

impl ScriptScratchKeyspace {
    /// Returns how deep the reply of the script that has just run may nest.
    pub fn reply_depth_max(&self) -> u16 {
        if self.release() < ReleaseVersion::V0_6 {
            V0_5_DEPTH_MAX - u16::from(!self.published.is_empty())
        } else {
            SCRIPT_DEPTH_MAX
        }
    }

    pub(super) fn attach_published_messages(&mut self, reply: RedisReply) -> RedisReply {
        match std::mem::take(&mut self.published) {
            none if none.is_empty() => reply,
            messages => RedisReply::WithMessages(Box::new(reply), messages),
        }
    }
}
