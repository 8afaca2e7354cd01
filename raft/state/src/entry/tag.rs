//! Tags, by which the sender of a write finds out whether it was applied (decision 3).
//!
//! They change no key, so an entry of version 4 lists them in front of an entry of an earlier version:
//!
//! ```text
//!   entry    4 | count u16 | tagged ... | entry
//!   tagged   position u16 | node u32 | boot u64 | sequence u64 | older pending u32 | result
//!   result   0 the command's | 1 precomputed: result, see `codec::result` | 2 one that did not fit
//!            | 3 since 0.7, with messages: count u32 | messages u32 | message ... | option result
//! ```

use bytes::{Bytes, BytesMut};
use steadfast_codec::types::{BootNumber, NodeId};
use steadfast_codec::{
    ByteSink, ByteSource, CustomFieldCodec, DecodeError, Encode, LIST32, LengthPrefixedListCodec, OptionalValueCodec,
    layout, limits,
};

use super::TimestampedLogCommands;
use super::call::{RedisReply, ScriptPublishedMessage};
use super::codec::{self, AnyWriteResult};
use super::reply::{KeyCommandResult, LogCommandReply, WriteResult};

const ENTRY_VERSION_TAGGED: u8 = 4;
const TAGGED: LengthPrefixedListCodec = LengthPrefixedListCodec::U16(limits::ENTRY_COMMANDS_MAX, "number of tags");

/// One attempt to send a write to a shard. A node numbers its attempts for each shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteId {
    pub node: NodeId,
    pub boot: BootNumber,
    pub sequence: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteTag {
    pub id: WriteId,
    /// How many attempts back the oldest one is that the node still waits for. Earlier results are not needed.
    pub older_pending: u32,
}

/// The tag of one command of a log entry, by which the command's sender finds out whether it was applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaggedCommand {
    pub position: u16,
    pub tag: WriteTag,
    pub result: TaggedResult,
}

/// What the client is told once its command, which a tag in the log entry identifies, is applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TaggedResult {
    /// What applying the command returns.
    OfCommand,
    /// The command holds the writes of scripts, or commits requests across shards. Only the leader has seen those run.
    Precomputed(Box<WriteResult>),
    /// As `Precomputed`, but the entry had no room for the result.
    TooLarge,
    /// As `Precomputed`, and the scripts have published `count` messages. What the entry had no room for is left out.
    Publishing { count: u32, messages: Vec<ScriptPublishedMessage>, result: Option<Box<WriteResult>> },
}

impl TaggedCommand {
    /// Returns how many messages the command has published, given the replies of its entry.
    pub fn message_count(&self, replies: &[LogCommandReply]) -> u64 {
        let TaggedResult::Publishing { count, .. } = self.result else { return 0 };
        if replies[usize::from(self.position)].result.is_accepted() { count.into() } else { 0 }
    }
}

impl WriteResult {
    /// Takes the messages out of the scripts' replies, which still say that there [were some](Self::has_published).
    pub fn take_messages(&mut self) -> Vec<ScriptPublishedMessage> {
        let (mut all, Self::Executed { results, .. }) = (Vec::new(), self) else { return Vec::new() };
        for result in results {
            let KeyCommandResult::Output(output) = result else { continue };
            let mut output = output;
            while let RedisReply::WithCalls(inner, _) | RedisReply::WithReads(inner, _) = output {
                output = inner;
            }
            if let RedisReply::WithMessages(_, messages) = output {
                all.append(messages);
            }
        }
        all
    }

    pub fn has_published(&self) -> bool {
        self.call_replies().any(|mut output| {
            while let RedisReply::WithCalls(inner, _) | RedisReply::WithReads(inner, _) = output {
                output = inner;
            }
            matches!(output, RedisReply::WithMessages(..))
        })
    }
}

layout!(struct WriteId { node, boot, sequence });
layout!(struct WriteTag { id, older_pending });
layout!(struct TaggedCommand { position, tag, result });
layout!(enum TaggedResult, "tagged result" {
    0 => OfCommand,
    1 => Precomputed(result: BoxedResult),
    2 => TooLarge,
    3 => Publishing { count, messages: LIST32, result: OptionalValueCodec(BoxedResult) },
});

struct BoxedResult;

impl CustomFieldCodec<Box<WriteResult>> for BoxedResult {
    fn put(&self, result: &Box<WriteResult>, out: &mut impl ByteSink) {
        AnyWriteResult.put(result, out);
    }

    fn get(&self, input: &mut impl ByteSource) -> Result<Box<WriteResult>, DecodeError> {
        AnyWriteResult.get(input).map(Box::new)
    }
}

/// Returns the bytes of `entry` with its tags. Without any, they are those of [`codec::encode_entry`].
pub fn encode_tagged_entry(tags: &[TaggedCommand], entry: &TimestampedLogCommands) -> Bytes {
    if tags.is_empty() {
        return codec::encode_entry(entry);
    }
    let entry_bytes = entry.encoded_len();
    assert!(entry_bytes <= limits::ENTRY_BYTES_MAX, "an entry of {entry_bytes} bytes");
    let mut out = BytesMut::with_capacity(3 + tags.iter().map(Encode::encoded_len).sum::<usize>() + entry_bytes);
    ENTRY_VERSION_TAGGED.put(&mut out);
    out.put_list16(tags.iter());
    entry.put(&mut out);
    out.freeze()
}

/// Reads an entry of any version.
pub fn decode_tagged_entry(mut bytes: Bytes) -> Result<(Vec<TaggedCommand>, TimestampedLogCommands), DecodeError> {
    let tags: Vec<TaggedCommand> = match bytes.first().copied() {
        Some(ENTRY_VERSION_TAGGED) => bytes.skip(1).and_then(|()| TAGGED.get(&mut bytes))?,
        Some(found) if ENTRY_VERSION_TAGGED < found => {
            return Err(DecodeError::UnknownVersion { what: "an entry", found, known: ENTRY_VERSION_TAGGED });
        }
        Some(_) | None => Vec::new(),
    };
    let entry = codec::decode_entry(&bytes)?;
    if tags.iter().any(|tagged| entry.commands.len() <= usize::from(tagged.position)) {
        return Err(DecodeError::OutOfBounds { what: "position of a tag" });
    }
    Ok((tags, entry))
}

#[cfg(test)]
mod tests {
    use steadfast_codec::types::{Key, LogTime};

    use super::*;
    use crate::entry::LogCommand;
    use crate::entry::request::KeyCommand;

    fn sample() -> (Vec<TaggedCommand>, TimestampedLogCommands) {
        let delete = LogCommand::Write(KeyCommand::Delete(Key::try_from(Bytes::from("k")).expect("short")).into());
        let commands = vec![delete; 3];
        let reply = WriteResult::executed([KeyCommandResult::Output(RedisReply::Integer(7))]);
        let results = [TaggedResult::OfCommand, TaggedResult::Precomputed(Box::new(reply)), TaggedResult::TooLarge];
        let tag = WriteTag { id: WriteId { node: NodeId(2), boot: BootNumber(3), sequence: 9 }, older_pending: 1 };
        let tags = (0..).zip(results).map(|(position, result)| TaggedCommand { position, tag, result }).collect();
        (tags, TimestampedLogCommands { stamp: LogTime(5), expired_max: 6, eviction: None, commands })
    }

    #[test]
    fn tagged_entry_matches_golden_bytes() {
        let (tags, entry) = sample();
        let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let tag = "00000002 0000000000000003 0000000000000009 00000001";
        let golden = format!("04 0003 0000 {tag} 00 0001 {tag} 01 08 01 00000001 02 0000000000000007 0002 {tag} 02");
        let bytes = encode_tagged_entry(&tags, &entry);
        assert_eq!(hex(&bytes), golden.replace(' ', "") + &hex(&codec::encode_entry(&entry)));
        assert_eq!(decode_tagged_entry(bytes), Ok((tags, entry.clone())));
        assert_eq!(encode_tagged_entry(&[], &entry), codec::encode_entry(&entry));
    }

    #[test]
    fn messages_of_an_entry_match_golden_bytes() {
        let message = ScriptPublishedMessage { is_sharded: true, channel: "c".into(), payload: "p".into() };
        let publishing = TaggedResult::Publishing { count: 1, messages: vec![message], result: None };
        let golden = Bytes::from_static(b"\x03\0\0\0\x01\0\0\0\x01\x01\0\0\0\x01c\0\0\0\x01p\0");
        assert_eq!(publishing.to_bytes(), golden);
        assert_eq!(steadfast_codec::Decode::from_bytes(golden), Ok(publishing));
    }

    #[test]
    fn damaged_tagged_entry_is_refused_or_has_tags_for_its_own_commands() {
        let (tags, entry) = sample();
        let bytes = encode_tagged_entry(&tags, &entry);
        for at in 0..bytes.len() {
            assert!(decode_tagged_entry(bytes.slice(..at)).is_err(), "cut at {at}");
            for byte in 0..=u8::MAX {
                let mut damaged = bytes.to_vec();
                damaged[at] = byte;
                if let Ok((tags, entry)) = decode_tagged_entry(damaged.into()) {
                    assert!(tags.iter().all(|it| usize::from(it.position) < entry.commands.len()));
                }
            }
        }
    }
}
