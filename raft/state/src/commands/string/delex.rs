//! `DELEX` and `DIGEST`, and the comparisons of values that `SET` shares with them.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::commands::cost::CommandCost;
use crate::commands::key::lease::revoke_lease_for_missed_update;
use crate::commands::{CommandHandler, CommandSpec, KeySpec};
use crate::entry::call::RedisReply;
use crate::failure::Failure;
use crate::keyspace::stored::StoredString;
use crate::permissions::AclCategory;

pub(crate) const DELEX: CommandSpec = CommandSpec {
    name: "DELEX",
    synopsis: "key [IFEQ value|IFNE value|IFDEQ digest|IFDNE digest]",
    summary: "Deletes a key if its value or digest is, or is not, the given one. Returns 1 if it was deleted, otherwise 0.",
    category: AclCategory::String,
    keys: KeySpec::FIRST,
    cost: CommandCost::STRINGS.short_reply(),
    handler: CommandHandler::Write(|args| {
        let key = args.next_key()?;
        let condition = match args.next_word_uppercased() {
            None => None,
            Some(_) if args.remaining() != 1 => return Err(args.arity_error()),
            Some(option) => {
                let unknown = Failure::invalid_argument("Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE");
                Some(ValueCondition::from_option(&option, args.next_bytes()?).ok_or(unknown)?)
            }
        };
        args.write(|edit| {
            if let Some(condition) = condition {
                let stored =
                    edit.read_string(&key).or(Err("Key should be of string type if conditions are specified"))?;
                if stored.is_none() || !condition.holds(stored)? {
                    revoke_lease_for_missed_update(edit, &key);
                    return Ok(RedisReply::Integer(0));
                }
            }
            Ok(RedisReply::Integer(edit.remove(&key).into()))
        })
    }),
};

pub(crate) const DIGEST: CommandSpec = CommandSpec {
    name: "DIGEST",
    synopsis: "key",
    summary: "Returns the XXH3 hash of a value, for IFDEQ and IFDNE.",
    category: AclCategory::String,
    keys: KeySpec::FIRST,
    cost: CommandCost::BIT_SCAN.short_reply(),
    handler: CommandHandler::Read(|args| {
        let key = args.next_key()?;
        args.read(|view| {
            Ok(view.get_string(&key)?.map_or(RedisReply::Nil, |stored| RedisReply::Bytes(digest(stored).into())))
        })
    }),
};

const DIGEST_BYTES: usize = 16;

fn digest(stored: &StoredString) -> String {
    format!("{:0DIGEST_BYTES$x}", xxh3_64(stored.value_bytes()))
}

/// A comparison of a key's value, or of its digest.
#[derive(Debug)]
pub(super) struct ValueCondition {
    given: Bytes,
    is_digest: bool,
    wants_equal: bool,
}

impl ValueCondition {
    /// Returns the comparison that an option names, if it names one.
    pub(super) fn from_option(option: &str, given: &Bytes) -> Option<Self> {
        let (is_digest, wants_equal) = match option {
            "IFEQ" => (false, true),
            "IFNE" => (false, false),
            "IFDEQ" => (true, true),
            "IFDNE" => (true, false),
            _ => return None,
        };
        Some(Self { given: given.clone(), is_digest, wants_equal })
    }

    /// Whether the condition holds for `stored`. A missing key equals nothing.
    pub(super) fn holds(&self, stored: Option<&StoredString>) -> Result<bool, Failure> {
        let is_equal = match stored {
            None => false,
            Some(stored) if !self.is_digest => self.given == stored.value_bytes(),
            Some(stored) if self.given.len() == DIGEST_BYTES => {
                self.given.eq_ignore_ascii_case(digest(stored).as_bytes())
            }
            Some(_) => return Err("must be exactly 16 hexadecimal characters".into()),
        };
        Ok(is_equal == self.wants_equal)
    }
}
