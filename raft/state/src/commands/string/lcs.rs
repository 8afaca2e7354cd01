//! `LCS`: the longest common subsequence of two values.

use crate::commands::args::SYNTAX_ERROR;
use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Run};
use crate::entry::call::Output;
use crate::failure::Failure;
use crate::keyspace::stored::Plain;
use crate::permissions::Category;

/// Most pairs of bytes that are compared: the shard does nothing else meanwhile.
const PAIRS_MAX: usize = 1 << 22;

pub(crate) const LCS: Operation = Operation {
    name: "LCS",
    words: "key1 key2 [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]",
    summary: "Returns the longest common subsequence of two strings.",
    category: Category::String,
    keys: Keys::TWO,
    cost: Cost::LCS.searching(),
    run: Run::Read(|args| {
        let (a, b) = (args.key()?, args.key()?);
        let (mut len_alone, mut places, mut shortest, mut with_len) = (false, false, 0, false);
        while let Some(option) = args.option() {
            match option.as_str() {
                "LEN" => len_alone = true,
                "IDX" => places = true,
                "MINMATCHLEN" => shortest = usize::try_from(args.option_integer()?).unwrap_or(0),
                "WITHMATCHLEN" => with_len = true,
                _ => return Err(SYNTAX_ERROR),
            }
        }
        if len_alone && places {
            return Err("If you want both the length and indexes, please just use IDX.".into());
        }
        Ok(Box::new(move |view| {
            let not_strings = "The specified keys must contain string values";
            let value = |key| view.string(key).map_err(|_wrong_type| Failure::from(not_strings));
            let (a, b) = (value(&a)?, value(&b)?);
            let [a, b] = [a, b].map(|it| it.map_or(&[][..], Plain::value_bytes));
            if PAIRS_MAX < (a.len() + 1) * (b.len() + 1) {
                return Err(Failure::limit(
                    "Insufficient memory, the two values are too long for LCS",
                ));
            }
            let common = Common::of(a, b);
            Ok(if places {
                common.to_places(shortest, with_len)
            } else if len_alone {
                number(common.len)
            } else {
                let bytes = common.runs.iter().rev().flat_map(|run| &a[run.a..run.a + run.len]);
                Output::Bytes(bytes.copied().collect::<Vec<_>>().into())
            })
        }))
    }),
};

/// A contiguous match in both values.
struct Stretch {
    a: usize,
    b: usize,
    len: usize,
}

/// What two values have in common, the last run first.
struct Common {
    len: usize,
    runs: Vec<Stretch>,
}

impl Common {
    fn of(a: &[u8], b: &[u8]) -> Self {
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
        let (mut i, mut j, mut len, mut runs) = (a.len(), b.len(), 0, Vec::<Stretch>::new());
        while 0 < i && 0 < j {
            if a[i - 1] == b[j - 1] {
                (i, j, len) = (i - 1, j - 1, len + 1);
                match runs.last_mut() {
                    Some(run) if run.a == i + 1 && run.b == j + 1 => {
                        (run.a, run.b, run.len) = (i, j, run.len + 1);
                    }
                    Some(_) | None => runs.push(Stretch { a: i, b: j, len: 1 }),
                }
            } else if lengths[(i - 1) * width + j] > lengths[i * width + j - 1] {
                i -= 1;
            } else {
                j -= 1;
            }
        }
        Self { len, runs }
    }

    fn to_places(&self, shortest: usize, with_len: bool) -> Output {
        let place = |start: usize, len| Output::List(vec![number(start), number(start + len - 1)]);
        let runs = self.runs.iter().filter(|run| shortest <= run.len).map(|run| {
            let mut places = vec![place(run.a, run.len), place(run.b, run.len)];
            places.extend(with_len.then(|| number(run.len)));
            Output::List(places)
        });
        let word = |word: &'static str| Output::Bytes(word.into());
        Output::Map(vec![
            (word("matches"), Output::List(runs.collect())),
            (word("len"), number(self.len)),
        ])
    }
}

fn number(number: usize) -> Output {
    Output::Integer(i64::try_from(number).expect("a value is bounded"))
}
