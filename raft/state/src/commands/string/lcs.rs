//! `LCS`: the longest common subsequence of two values.

use crate::commands::args::SYNTAX_ERROR;
use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec};
use crate::entry::call::RedisReply;
use crate::failure::Failure;
use crate::keyspace::stored::StoredString;
use crate::permissions::AclCategory;

/// Most pairs of bytes that `LCS` compares: the shard does nothing else meanwhile.
const PAIRS_MAX: usize = 1 << 22;

pub(crate) const LCS: CommandSpec = CommandSpec {
    name: "LCS",
    synopsis: "key1 key2 [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]",
    summary: "Returns the longest common subsequence of two strings.",
    category: AclCategory::String,
    keys: KeySpec::TWO,
    cost: CommandCost::LCS.with_long_search_flag(),
    handler: CommandHandler::Read(|args| {
        let (a, b) = (args.next_key()?, args.next_key()?);
        let (mut len_alone, mut places, mut shortest, mut with_len) = (false, false, 0, false);
        while let Some(option) = args.next_word_uppercased() {
            match option.as_str() {
                "LEN" => len_alone = true,
                "IDX" => places = true,
                "MINMATCHLEN" => shortest = usize::try_from(args.next_option_integer()?).unwrap_or(0),
                "WITHMATCHLEN" => with_len = true,
                _ => return Err(SYNTAX_ERROR),
            }
        }
        if len_alone && places {
            return Err("If you want both the length and indexes, please just use IDX.".into());
        }
        args.read(|view| {
            let not_strings = "The specified keys must contain string values";
            let value = |key| view.get_string(key).map_err(|_wrong_type| Failure::from(not_strings));
            let (a, b) = (value(&a)?, value(&b)?);
            let [a, b] = [a, b].map(|it| it.map_or(&[][..], StoredString::value_bytes));
            if PAIRS_MAX < (a.len() + 1) * (b.len() + 1) {
                return Err(Failure::limit_exceeded("Insufficient memory, the two values are too long for LCS"));
            }
            let common = LcsResult::compute(a, b);
            Ok(if places {
                common.to_idx_reply(shortest, with_len)
            } else if len_alone {
                integer_reply(common.len)
            } else {
                let bytes = common.runs.iter().rev().flat_map(|run| &a[run.a..run.a + run.len]);
                RedisReply::Bytes(bytes.copied().collect::<Vec<_>>().into())
            })
        })
    }),
};

struct LcsMatch {
    a: usize,
    b: usize,
    len: usize,
}

/// What two values have in common, the last run first.
struct LcsResult {
    len: usize,
    runs: Vec<LcsMatch>,
}

impl LcsResult {
    fn compute(a: &[u8], b: &[u8]) -> Self {
        // The length for each pair of prefixes.
        let width = b.len() + 1;
        let mut lengths = vec![0_u32; (a.len() + 1) * width];
        for i in 1..=a.len() {
            for j in 1..=b.len() {
                lengths[i * width + j] = if a[i - 1] == b[j - 1] {
                    lengths[(i - 1) * width + j - 1] + 1
                } else {
                    lengths[(i - 1) * width + j].max(lengths[i * width + j - 1])
                };
            }
        }
        let (mut i, mut j, mut len, mut runs) = (a.len(), b.len(), 0, Vec::<LcsMatch>::new());
        while 0 < i && 0 < j {
            if a[i - 1] == b[j - 1] {
                (i, j, len) = (i - 1, j - 1, len + 1);
                match runs.last_mut() {
                    Some(run) if run.a == i + 1 && run.b == j + 1 => {
                        (run.a, run.b, run.len) = (i, j, run.len + 1);
                    }
                    Some(_) | None => runs.push(LcsMatch { a: i, b: j, len: 1 }),
                }
            } else if lengths[(i - 1) * width + j] > lengths[i * width + j - 1] {
                i -= 1;
            } else {
                j -= 1;
            }
        }
        Self { len, runs }
    }

    fn to_idx_reply(&self, shortest: usize, with_len: bool) -> RedisReply {
        let place = |start: usize, len| RedisReply::List(vec![integer_reply(start), integer_reply(start + len - 1)]);
        let runs = self.runs.iter().filter(|run| shortest <= run.len).map(|run| {
            let mut places = vec![place(run.a, run.len), place(run.b, run.len)];
            places.extend(with_len.then(|| integer_reply(run.len)));
            RedisReply::List(places)
        });
        let arg = |arg: &'static str| RedisReply::Bytes(arg.into());
        RedisReply::Map(vec![(arg("matches"), RedisReply::List(runs.collect())), (arg("len"), integer_reply(self.len))])
    }
}

fn integer_reply(number: usize) -> RedisReply {
    RedisReply::Integer(i64::try_from(number).expect("a value is bounded"))
}
