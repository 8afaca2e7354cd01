//! `RATELIMIT`: a token bucket, as the generic cell rate algorithm. Its key expires when the [bucket] is full again.

use steadfast_codec::types::LogTime;

use crate::commands::args::{RedisArgParser, parse_integer};
use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec};
use crate::entry::call::RedisReply;
use crate::failure::Failure;
use crate::permissions::AclCategory;
use crate::values::bucket::{self, NS_PER_MS};

/// The longest time in which a rate limit's token bucket may refill: ten years, so that times fit into 63 bits.
const REFILL_NS_MAX: u64 = 10 * 365 * 24 * 60 * 60 * 1_000 * NS_PER_MS;

pub(crate) const RATELIMIT: CommandSpec = CommandSpec {
    name: "RATELIMIT",
    synopsis: "key capacity tokens milliseconds [cost]",
    summary: "Takes `cost` tokens, by default 1, from a bucket that regains `tokens` every `milliseconds`. Returns 1 or 0 for whether it had them, the tokens left, and the milliseconds until it has them.",
    category: AclCategory::String,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Write(|args| {
        let key = args.next_key()?;
        let (capacity, tokens, period_ms) = (next_positive(args)?, next_positive(args)?, next_positive(args)?);
        let cost = if args.remaining() == 0 { 1 } else { args.next_integer()? };
        let cost = u64::try_from(cost).ok().filter(|cost| *cost <= capacity);
        let cost = cost.ok_or("the cost must be between 0 and the capacity")?;
        let token_ns = period_ms.checked_mul(NS_PER_MS).map(|period_ns| period_ns.div_ceil(tokens));
        let token_ns = token_ns.filter(|it| it.checked_mul(capacity).is_some_and(|all| all <= REFILL_NS_MAX));
        let token_ns = token_ns.ok_or("the bucket must refill within ten years")?;
        args.write(|edit| {
            let now_ns = edit.now().0.saturating_mul(NS_PER_MS);
            let full_at_ns = edit.get_string(&key)?.map_or(Some(0), |stored| parse_integer(stored.value_bytes()));
            let full_at_ns = full_at_ns.and_then(|it| u64::try_from(it).ok()).ok_or("the key holds no rate limit")?;
            let mut debt_ns = full_at_ns.saturating_sub(now_ns);
            let wait_ns = (debt_ns + cost * token_ns).saturating_sub(capacity * token_ns);
            if wait_ns == 0 && 0 < cost {
                debt_ns += cost * token_ns;
                let full_at_ns = now_ns.saturating_add(debt_ns);
                let value = bucket::encode(full_at_ns, edit.release());
                let deadline = LogTime(full_at_ns.div_ceil(NS_PER_MS));
                edit.set_event_name("SET").put_and_report_if_existed(&key, &value, Some(deadline));
            }
            let left = capacity.saturating_sub(debt_ns.div_ceil(token_ns));
            let reply = [(wait_ns == 0).into(), left, wait_ns.div_ceil(NS_PER_MS)];
            Ok(RedisReply::List(reply.map(|it: u64| RedisReply::Integer(it.cast_signed())).into()))
        })
    }),
};

fn next_positive(args: &mut RedisArgParser<'_>) -> Result<u64, Failure> {
    let number = u64::try_from(args.next_integer()?).ok().filter(|number| 0 < *number);
    Ok(number.ok_or("capacity, tokens and milliseconds must be positive")?)
}
