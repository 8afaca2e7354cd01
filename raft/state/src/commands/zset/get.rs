//! Reading sorted sets, member by member.

use super::score_to_reply;
use crate::commands::args::{RedisArgParser, SYNTAX_ERROR};
use crate::commands::cost::CommandCost;
use crate::commands::number::{float_for_client, format_float};
use crate::commands::{CommandHandler, CommandSpec, KeySpec, ReadCommandResult, scan};
use crate::entry::call::RedisReply;
use crate::permissions::AclCategory;
use crate::rules::Rule;
use crate::values::map::FieldPair;
use crate::values::zset::{SortedSet, decode_score};

pub(crate) const ZSCORE: CommandSpec = CommandSpec {
    name: "ZSCORE",
    synopsis: "key member",
    summary: "Returns the score of a sorted set member.",
    category: AclCategory::SortedSet,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Read(|args| {
        let (key, member) = (args.next_key()?, args.next_value()?);
        args.read(|view| {
            let set = view.get_typed::<SortedSet>(&key)?;
            let score = set.and_then(|set| set.score(member.as_bytes()));
            Ok(score.map_or(RedisReply::Nil, score_to_reply))
        })
    }),
};

pub(crate) const ZMSCORE: CommandSpec = CommandSpec {
    name: "ZMSCORE",
    synopsis: "key member [member ...]",
    summary: "Returns the scores of multiple sorted set members.",
    category: AclCategory::SortedSet,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| {
        let (key, members) = (args.next_key()?, args.remaining_values()?);
        args.read(|view| {
            let set = view.get_typed::<SortedSet>(&key)?;
            let score = |member: &[u8]| set.as_ref().and_then(|set| set.score(member));
            let scores = members.iter().map(|it| score(it.as_bytes()).map_or(RedisReply::Nil, score_to_reply));
            Ok(RedisReply::List(scores.collect()))
        })
    }),
};

pub(crate) const ZCARD: CommandSpec = CommandSpec {
    name: "ZCARD",
    synopsis: "key",
    summary: "Returns the number of members in a sorted set.",
    category: AclCategory::SortedSet,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Read(|args| {
        let key = args.next_key()?;
        args.read(|view| Ok(RedisReply::from_count(view.get_typed::<SortedSet>(&key)?.map_or(0, |set| set.len()))))
    }),
};

pub(crate) const ZRANK: CommandSpec = CommandSpec {
    name: "ZRANK",
    synopsis: "key member [WITHSCORE]",
    summary: "Returns a member's rank by ascending score.",
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| parse_zrank(args, |_set, rank| rank)),
    ..ZSCORE
};

pub(crate) const ZREVRANK: CommandSpec = CommandSpec {
    name: "ZREVRANK",
    summary: "Returns a member's rank by descending score.",
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| parse_zrank(args, |set, rank| set.len() - 1 - rank)),
    ..ZRANK
};

pub(crate) const ZRANDMEMBER: CommandSpec = CommandSpec {
    name: "ZRANDMEMBER",
    synopsis: "key [count [WITHSCORES]]",
    summary: "Returns random members of a sorted set. A negative count allows duplicates.",
    category: AclCategory::SortedSet,
    keys: KeySpec::FIRST,
    cost: CommandCost::UNBOUNDED,
    handler: CommandHandler::Read(|args| {
        scan::parse_random_member(args, "WITHSCORES", SortedSet::find_zset_for_scan, score_reply)
    }),
};

pub(crate) const ZSCAN: CommandSpec = CommandSpec {
    name: "ZSCAN",
    synopsis: "key cursor [MATCH pattern] [COUNT count] [NOSCORES]",
    summary: "Iterates over a sorted set. The cursor starts and ends at 0.",
    category: AclCategory::SortedSet,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| {
        scan::parse_collection_scan(args, Some("NOSCORES"), SortedSet::find_zset_for_scan, |pair, release| {
            let score = format_float(decode_score(pair.value.bytes()));
            // A scan's scores are strings, in RESP3 too.
            Some(if !Rule::ScannedScoresAreStrings.holds_in(release) {
                RedisReply::Number(score)
            } else if !Rule::ScannedScoresAreFormatted.holds_in(release) {
                RedisReply::Bytes(score.into())
            } else {
                RedisReply::Bytes(float_for_client(&score).into_owned().into())
            })
        })
    }),
};

fn score_reply(pair: FieldPair<'_>) -> RedisReply {
    score_to_reply(decode_score(pair.value.bytes()))
}

fn parse_zrank(args: &mut RedisArgParser<'_>, shown: fn(&SortedSet, usize) -> usize) -> ReadCommandResult {
    let (key, member) = (args.next_key()?, args.next_value()?);
    let with_score = match args.next_word_uppercased().as_deref() {
        None => false,
        Some(_) if 0 < args.remaining() => return Err(args.arity_error()),
        Some("WITHSCORE") => true,
        Some(_) => return Err(SYNTAX_ERROR),
    };
    args.read(|view| {
        let reply = |set: &SortedSet| {
            let rank = RedisReply::from_count(shown(set, set.rank(member.as_bytes())?));
            if with_score {
                Some(RedisReply::List(vec![rank, score_to_reply(set.score(member.as_bytes())?)]))
            } else {
                Some(rank)
            }
        };
        Ok(view.get_typed::<SortedSet>(&key)?.as_deref().and_then(reply).unwrap_or(RedisReply::Nil))
    })
}
