//! Translates what a memcached client has sent and received, by what memcached's protocol says of each command.

use bytes::Bytes;
use steadfast_codec::types::Database;
use steadfast_state::commands::string::memcached::ItemOutcome;
use steadfast_state::entry::call::{RedisCall, RedisReply};

use super::replies::{Dialect, to_value};
use super::store;
use super::translate::{Fate, Translator};
use crate::clients::wire::body_of;
use crate::script::split_words;
use crate::value::Value;

/// Returns the call of these words, in which `=` stands for the value.
fn call(words: &str, value: &Bytes) -> RedisCall {
    let words = split_words(words);
    let args = words[1..].iter().map(|word| if word == "=" { value.clone() } else { word.clone().into() });
    store::call(Database::ZERO, &words[0], args)
}

fn flush_of_items() -> RedisCall {
    call("DELPREFIX = 1000 ALL ITEMS", &Bytes::new())
}

fn outcome(outcome: ItemOutcome) -> Value {
    to_value(&RedisReply::from(outcome), Dialect::Resp2)
}

fn item(flags: Value, cas: Value, value: Value) -> Value {
    Value::List(vec![flags, Value::Any, Value::Any, cas, Value::Any, value])
}

/// Returns the option for an expiry in seconds. `never` is that for 0.
fn expiry(seconds: &str, never: &str) -> String {
    match seconds {
        "0" => never.to_owned(),
        "-1" => "EXAT 1".to_owned(),
        _ => format!("EX {seconds}"),
    }
}

/// Converts the first line of a response to the reply of a call.
fn to_reply(response: Value, name: &str) -> Value {
    let line = response.items().first().map_or(&[][..], Value::items);
    let flag = |flag: char| line.iter().skip(1).find_map(|it| it.as_str().strip_prefix(flag)?.parse().ok());
    let (flags, cas) = (flag('f').map_or(Value::Any, Value::Int), flag('c').map(Value::Int));
    match (line.first().map_or("EN", Value::as_str), line) {
        _ if response.mentions("non-numeric") && response.is_error() => outcome(ItemOutcome::NotNumeric),
        _ if response.is_error() => response,
        ("VALUE", [_, _, flags, _, cas @ .., value]) => {
            item(flags.clone(), cas.first().cloned().unwrap_or(Value::Any), value.clone())
        }
        ("VA", [.., value]) if name == "mg" => item(flags, cas.unwrap_or(Value::Any), value.clone()),
        ("VA", [.., value]) => item(Value::Any, Value::Any, value.clone()),
        ("EN" | "NF" | "NOT_FOUND", _) => outcome(ItemOutcome::NotFound),
        ("EX" | "EXISTS", _) => outcome(ItemOutcome::Exists),
        ("NS" | "NOT_STORED", _) => outcome(ItemOutcome::NotStored),
        ("TOUCHED", _) => item(Value::Any, Value::Any, Value::Any),
        ("DELETED" | "OK", _) => outcome(ItemOutcome::Deleted),
        ("HD", _) if name == "md" => outcome(ItemOutcome::Deleted),
        ("STORED" | "HD", _) => Value::AnyInt,
        (_, _) => item(Value::Any, Value::Any, line[0].clone()),
    }
}

/// Returns the options of a call for the flags of a meta command.
fn meta_options(name: &str, flags: &[&str]) -> String {
    let option = |flag: &&str| match (name, flag.split_at(1)) {
        (_, ("C", cas)) => format!("CAS {cas}"),
        (_, ("F", flags)) => format!("FLAGS {flags}"),
        (_, ("I", _)) => "STALE".to_owned(),
        ("ms", ("T", seconds)) => expiry(seconds, ""),
        ("ma", ("T", seconds)) => format!("RENEW {}", expiry(seconds, "PERSIST")),
        (_, ("T", seconds)) => expiry(seconds, "PERSIST"),
        (_, ("N", seconds)) => format!("CREATE {}", expiry(seconds, "")),
        (_, ("J", number)) => format!("INITIAL {number}"),
        (_, ("D", number)) => format!("BY {number}"),
        (_, ("M", "D")) => "DOWN".to_owned(),
        (_, ("M", "E")) => "NX".to_owned(),
        (_, ("M", "R")) => "XX".to_owned(),
        (_, ("M", "P")) => "FRONT".to_owned(),
        _ => String::new(),
    };
    flags.iter().map(option).collect::<Vec<_>>().join(" ")
}

impl Translator<'_> {
    pub(super) fn translate_memcached(&mut self, request: &[Bytes], response: Option<&Value>) {
        let value = body_of(request).filter(|_| request[request.len() - 1][0] == b'=');
        let words = &request[..request.len() - usize::from(value.is_some())];
        let words: Vec<_> = words.iter().map(|word| str::from_utf8(word).expect("only values are binary")).collect();
        let (fate, value) = (self.fate(response), value.unwrap_or_default());
        let is_miss = matches!(&fate, Fate::Answered(it) if to_reply(it.clone(), words[0]) == Value::Nil);
        if response.is_some_and(|it| it.is_error() && it.mentions("object too large")) {
            // Such a `set` deletes the older value, so that nobody takes it for the new one.
            let deletion = match words[..] {
                ["set", key, ..] => format!("MC.DEL {key}"),
                ["ms", key, ref flags @ ..] if flags.iter().all(|it| !it.starts_with('M') || *it == "MS") => {
                    let cas = Vec::from_iter(flags.iter().copied().filter(|it| it.starts_with('C')));
                    format!("MC.DEL {key} {}", meta_options("md", &cas))
                }
                _ => return,
            };
            return self.add_call(call(&deletion, &value), Fate::Answered(Value::Any));
        }
        // So does a `set` without a condition that is refused for memory.
        let is_condition = |flag: &&str| flag.starts_with('C') || flag.starts_with('M') && *flag != "MS";
        let replaced = match words[..] {
            ["set", key, ..] => Some(key),
            ["ms", key, ref flags @ ..] if !flags.iter().any(is_condition) => Some(key),
            _ => None,
        };
        if let Some(deletion) = replaced.filter(|_| self.rules.has_limits).map(|key| format!("MC.DEL {key}")) {
            if response.is_some_and(|it| it.is_error() && it.mentions("out of memory storing object")) {
                return self.add_call(call(&deletion, &value), Fate::Answered(Value::Any));
            } else if matches!(fate, Fate::Unknown) {
                self.add_call(call(&deletion, &value), Fate::Unknown);
            }
        }
        let command = match words[..] {
            // These show no miss lease, and leave it alone unless their expiry is in the past.
            ["gat" | "gats", seconds, key] | ["touch", key, seconds] if is_miss && seconds != "-1" => {
                format!("GET {key}")
            }
            ["get" | "gets", ref keys @ ..] => return self.add_gets(keys, &fate),
            ["mg", key, ref flags @ ..] => return self.add_meta_get(key, flags, fate),
            ["flush_all", "0"] => return self.add_call(flush_of_items(), fate.map_success(|_| Value::Any)),
            ["flush_all", _] if matches!(fate, Fate::Refused) => return,
            ["flush_all", _] => return self.add_call(flush_of_items(), Fate::Unknown),
            ["gat" | "gats", seconds, key] => format!("MC.GAT {key} {}", expiry(seconds, "PERSIST")),
            ["touch", key, seconds] => format!("MC.TOUCH {key} {}", expiry(seconds, "PERSIST")),
            ["set", key, flags, seconds] => format!("MC.SET {key} = FLAGS {flags} {}", expiry(seconds, "")),
            ["add", key, flags, seconds] => format!("MC.SET {key} = NX FLAGS {flags} {}", expiry(seconds, "")),
            ["replace", key, flags, seconds] => format!("MC.SET {key} = XX FLAGS {flags} {}", expiry(seconds, "")),
            ["cas", key, flags, seconds, cas] => {
                format!("MC.SET {key} = CAS {cas} FLAGS {flags} {}", expiry(seconds, ""))
            }
            ["append", key, ..] => format!("MC.APPEND {key} ="),
            ["prepend", key, ..] => format!("MC.APPEND {key} = FRONT"),
            ["delete", key] => format!("MC.DEL {key}"),
            ["incr", key, delta] => format!("MC.INCR {key} BY {delta}"),
            ["decr", key, delta] => format!("MC.INCR {key} BY {delta} DOWN"),
            ["ms", key, ref flags @ ..] if flags.contains(&"MA") || flags.contains(&"MP") => {
                format!("MC.APPEND {key} = {}", meta_options("ms", flags))
            }
            ["ms", key, ref flags @ ..] => format!("MC.SET {key} = {}", meta_options("ms", flags)),
            ["md", key, ref flags @ ..] => format!("MC.DEL {key} {}", meta_options("md", flags)),
            ["ma", key, ref flags @ ..] => format!("MC.INCR {key} {}", meta_options("ma", flags)),
            _ => return,
        };
        self.add_call(call(&command, &value), fate.map(|response| to_reply(response, words[0])));
    }

    fn add_gets(&mut self, keys: &[&str], fate: &Fate) {
        for key in keys.iter().filter(|_| keys.len() == 1 || matches!(fate, Fate::Answered(Value::List(_)))) {
            let is_of_key = |line: &&Value| line.items()[1].as_str() == *key;
            let own =
                fate.clone().map_success(|all| Value::List(all.items().iter().filter(is_of_key).cloned().collect()));
            // Unlike `mg`, `get` shows no miss lease.
            let name =
                if matches!(&own, Fate::Answered(Value::List(lines)) if lines.is_empty()) { "GET" } else { "MC.GET" };
            self.add_call(call(&format!("{name} {key}"), &Bytes::new()), own.map(|it| to_reply(it, "get")));
        }
    }

    /// `mg` reads, and may then win the right to fill a missing item, or to replace a stale one.
    fn add_meta_get(&mut self, key: &str, flags: &[&str], fate: Fate) {
        let has_flag = |flag| matches!(&fate, Fate::Answered(it) if it.items().first().is_some_and(|it| it.items().contains(&Value::text(flag))));
        let lease =
            flags.iter().find_map(|flag| flag.strip_prefix('N')).map(|seconds| format!("MISSLEASE {key} {seconds}000"));
        let wins = lease.into_iter().chain([format!("MC.CLAIM {key}")]);
        let wins = wins.map(|words| store::batch(vec![call(&words, &Bytes::new())], false)).collect();
        if has_flag("W") || matches!(fate, Fate::Unknown) {
            let cas = fate.map(|response| to_reply(response, "mg").items()[3].clone());
            self.add_request(wins, self.guards(), cas.in_batch());
        } else if !has_flag("Z") {
            let fate = fate.map(|it| to_reply(it, "mg"));
            // A plain miss says that the request for the lease has failed, perhaps by a timeout.
            let may_win_later =
                flags.iter().any(|it| it.starts_with('N')) && matches!(fate, Fate::Answered(Value::Nil));
            self.add_call(call(&format!("MC.GET {key}"), &Bytes::new()), fate);
            if may_win_later {
                self.add_request(wins, self.guards(), Fate::Unknown);
            }
        }
    }
}
