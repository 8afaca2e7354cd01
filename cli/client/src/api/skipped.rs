//! The keys that an import, or an export for Redis, left out.

use serde::{Deserialize, Serialize};

use super::escape;
use crate::api::KEY_BYTES_MAX;

/// Maximum names of keys that an import remembers for each reason to skip keys.
const NAMES_MAX: usize = 1_000;
/// How much is kept of a name that is too long for a key.
const LONG_NAME_BYTES: usize = 64;
const NAMES_SHOWN: usize = 10;
/// Maximum reasons for skipping keys that an import reports. Keys with further reasons count for the last one.
const REASONS_MAX: usize = 30;

/// What an import left out, by reason.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SkippedImportKeys(Vec<KeysSkippedForReason>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct KeysSkippedForReason {
    /// The reason, as it follows "keys", such as "of type hash".
    why: String,
    keys: u64,
    /// The names of the first keys that were left out, escaped for a terminal.
    names: Vec<String>,
    /// Whether no whole keys were left out, but what `why` says, such as "function libraries".
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    not_keys: bool,
}

impl SkippedImportKeys {
    /// Whether nothing was left out.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Counts a key. `why` follows "keys" in the message.
    pub fn add(&mut self, why: &str, key: &[u8]) {
        let reason = self.reason_entry(why);
        reason.keys += 1;
        if reason.names.len() < NAMES_MAX {
            let is_long = KEY_BYTES_MAX < key.len();
            let (name, cut) = if is_long { (&key[..LONG_NAME_BYTES], "...") } else { (key, "") };
            reason.names.push(escape::escape_line(name) + cut);
        }
    }

    /// Counts something that is not a whole key. `what` follows "left out" in the message.
    pub fn add_other(&mut self, what: &str, name: &[u8]) {
        self.add(what, name);
        let reason = self.reason_entry(what);
        reason.not_keys = reason.why == what;
    }

    /// Counts keys whose names are not known.
    pub fn add_unnamed(&mut self, why: &str, keys: u64) {
        self.reason_entry(why).keys += keys;
    }

    fn reason_entry(&mut self, why: &str) -> &mut KeysSkippedForReason {
        let known = self.0.iter().position(|reason| reason.why == why);
        let at = known.unwrap_or_else(|| {
            if self.0.len() == REASONS_MAX {
                return REASONS_MAX - 1;
            }
            let is_last = self.0.len() == REASONS_MAX - 1;
            let why = if is_last { "for other reasons" } else { why }.to_owned();
            self.0.push(KeysSkippedForReason { why, keys: 0, names: Vec::new(), not_keys: false });
            self.0.len() - 1
        });
        &mut self.0[at]
    }

    /// Says what was left out, a line for each reason.
    pub fn stderr_message(&self) -> Option<String> {
        let said = |KeysSkippedForReason { why, keys, names, not_keys }: &KeysSkippedForReason| {
            let noun = if *keys == 1 { "key" } else { "keys" };
            let said = names[..names.len().min(NAMES_SHOWN)].join(", ");
            let colon = if said.is_empty() { "" } else { ": " };
            let more = match keys - names.len().min(NAMES_SHOWN) as u64 {
                more if 0 < more && !said.is_empty() => format!(" and {more} more"),
                _ => String::new(),
            };
            let count = if *not_keys { String::new() } else { format!("{keys} {noun} ") };
            format!("left out {count}{why}{colon}{said}{more}")
        };
        let lines: Vec<_> = self.0.iter().map(said).collect();
        (!lines.is_empty()).then(|| lines.join("\n"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn import_summary_counts_skipped_keys_and_names_a_limited_number() {
        let mut left = SkippedImportKeys::default();
        assert_eq!((left.is_empty(), left.stderr_message()), (true, None));
        left.add("of type hash", b"a\x1b\xff");
        left.add_unnamed("of database 3", 2);
        for i in 0..2_000 {
            left.add("of type list", format!("l{i}").as_bytes());
        }
        left.add("with a long name", &[b'k'; 1 << 20]);
        let said = left.stderr_message().expect("something is left out");
        let lines: Vec<_> = said.lines().collect();
        assert_eq!(lines[0], r"left out 1 key of type hash: a\x1b\xff");
        assert_eq!(lines[1], "left out 2 keys of database 3");
        assert!(lines[2].starts_with("left out 2000 keys of type list: l0, l1, "), "{said}");
        assert!(lines[2].ends_with(", l9 and 1990 more"), "{said}");
        assert!(lines[3].len() < 110 && lines[3].ends_with("k..."), "{said}");
        assert_eq!(left.0[2].names.len(), NAMES_MAX);

        (0..100).for_each(|i| left.add(&format!("of type t{i}"), b"k"));
        assert_eq!(left.0.len(), REASONS_MAX);
        assert_eq!(left.0.iter().map(|reason| reason.keys).sum::<u64>(), 2_104);
        let kept = serde_json::to_string(&left).expect("strings and numbers");
        assert_eq!(serde_json::from_str::<SkippedImportKeys>(&kept).expect("it was kept"), left);
    }
}
