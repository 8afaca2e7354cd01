//! Adding a message at most once: `IDMP` and `IDMPAUTO` of `XADD`, and `XCFGSET`.

use bytes::Bytes;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128, xxh3_128_with_seed};

use crate::commands::args::{RedisArgParser, SYNTAX_ERROR};
use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec};
use crate::entry::call::RedisReply;
use crate::failure::Failure;
use crate::permissions::AclCategory;
use crate::values::stream::Stream;
use crate::values::stream::producers::{MessageId, ProducerSettings};

pub(crate) const XCFGSET: CommandSpec = CommandSpec {
    name: "XCFGSET",
    synopsis: "key [IDMP-DURATION seconds] [IDMP-MAXSIZE count]",
    summary: "Sets how long a stream remembers the messages of XADD IDMP, and how many per producer: 100 each by default. A change forgets all.",
    category: AclCategory::Stream,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS.short_reply(),
    handler: CommandHandler::Write(|args| {
        let (key, mut duration_s, mut messages_max) = (args.next_key()?, None, None);
        while let Some(option) = args.next_word_uppercased() {
            let (setting, most, unit) = match option.as_str() {
                "IDMP-DURATION" => (&mut duration_s, 86_400, "seconds"),
                "IDMP-MAXSIZE" => (&mut messages_max, 10_000, "entries"),
                _ => return Err(SYNTAX_ERROR),
            };
            let number = u64::try_from(args.next_option_integer()?).ok().filter(|it| (1..=most).contains(it));
            let number = number.ok_or_else(|| format!("{option} must be between 1 and {most} {unit}"))?;
            if setting.replace(number).is_some() {
                return Err(format!("{option} specified multiple times").into());
            }
        }
        duration_s.or(messages_max).ok_or("At least one parameter must be specified")?;
        args.write(|edit| {
            edit.get_typed::<Stream>(&key)?.ok_or("no such key")?;
            edit.update_collection(&key, |stream: &mut Stream| {
                let before = stream.producer_settings().unwrap_or_default();
                let after = ProducerSettings {
                    duration_s: duration_s.unwrap_or(before.duration_s),
                    messages_max: messages_max.unwrap_or(before.messages_max),
                    ..before
                };
                if after != before {
                    stream.reset_producers(after);
                }
                Ok(RedisReply::Done)
            })
        })
    }),
};

/// The hashed arguments of `IDMP` or `IDMPAUTO`.
#[derive(Clone, Copy, Debug)]
pub(super) struct IdempotencyOption {
    producer: u128,
    /// The hash of the message's id. `None`, for `IDMPAUTO`: the message is known by its content.
    message: Option<u128>,
}

impl IdempotencyOption {
    /// Parses the arguments after `name`, which is `IDMP` or `IDMPAUTO`.
    pub(super) fn parse(option: &mut Option<Self>, name: &str, args: &mut RedisArgParser<'_>) -> Result<(), Failure> {
        if option.is_some() {
            return Err(Failure::invalid_argument("syntax error, IDMP/IDMPAUTO specified multiple times"));
        }
        let mut hash = |what: &str| match &args.next_bytes()?[..] {
            [] => Err(Failure::from(format!("syntax error, {name} requires a non-empty {what} ID"))),
            id => Ok(xxh3_128(id)),
        };
        let producer = hash("producer")?;
        *option = Some(Self { producer, message: (name == "IDMP").then(|| hash("idempotent")).transpose()? });
        Ok(())
    }

    /// Identifies a message with these fields and values. As in Redis, their order does not matter.
    pub(super) fn message_id(self, fields: &[Bytes]) -> MessageId {
        let pairs = fields.as_chunks::<2>().0.iter().map(|[field, value]| xxh3_128_with_seed(value, xxh3_64(field)));
        MessageId {
            producer: self.producer,
            message: self.message.unwrap_or_else(|| pairs.fold(0, u128::wrapping_add)),
        }
    }
}
