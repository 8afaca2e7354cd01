//! The variables of a script, which stand for what clients have learnt from replies.
//!
//! | Variable | Value |
//! |---|---|
//! | `$session(N)` | the session that was opened last but N |
//! | `$fence(LOCK)`, `$holder(LOCK)` | the token and the session of the lock's last grant |
//! | `$revision(KEY)` | the last revision of the key in the client's database |
//! | `$dump()`, `$item()`, `$digest()` | the last results of `DUMP`, `ITEMS` and `DIGEST` |
//! | `$mark()` | the mark of the change stream's last file, or `null` |
//! | `$token()` | the restricted user's token |
//! | `$bytes(N)`, `$base64(TEXT)` | N bytes, and the text in base64url |
//!
//! A line with a variable that has no value yet is left out.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use steadfast_data::simulated::stream_mark;

use super::{ClientProfile, Protocol};
use crate::value::Value;

#[derive(Debug, Default)]
pub(crate) struct Variables {
    sessions: Vec<i64>,
    /// By the variable's text, after a key's database.
    values: BTreeMap<String, Bytes>,
    /// Each database, key and revision that HTTP has shown with a value.
    pub(crate) stored_revisions: BTreeSet<(u8, String, i64)>,
}

impl Variables {
    pub(super) fn substitute(&self, mut word: &str, db: u8) -> Option<Bytes> {
        let mut bytes = Vec::new();
        while let Some((before, variable)) = word.split_once('$')
            && let Some((name, rest)) = variable.split_once('(')
            && let Some((argument, rest)) = rest.split_once(')')
        {
            bytes.extend(before.bytes());
            match name {
                "bytes" => bytes.resize(bytes.len() + argument.parse::<usize>().ok()?, b'x'),
                "base64" => bytes.extend(BASE64_URL_SAFE_NO_PAD.encode(argument).bytes()),
                "session" => {
                    let session = self.sessions.iter().rev().cycle().nth(argument.parse().ok()?)?;
                    bytes.extend(session.to_string().bytes());
                }
                "mark" => bytes.extend(self.values.get("mark()").map_or(&b"null"[..], |it| it)),
                "revision" => bytes.extend(self.values.get(&format!("{db} revision({argument})"))?),
                "fence" | "holder" | "dump" | "item" | "digest" | "token" => {
                    bytes.extend(self.values.get(&format!("{name}({argument})"))?);
                }
                // It is the `$` of a stream.
                _ => {
                    bytes.push(b'$');
                    word = variable;
                    continue;
                }
            }
            word = rest;
        }
        bytes.extend(word.bytes());
        Some(bytes.into())
    }

    /// Takes from a reply what later requests may need. The model must see each revision that is learnt here.
    pub(super) fn learn(&mut self, client: &ClientProfile, request: &[Bytes], reply: &Value) {
        let words: Vec<_> = request.iter().map(|word| str::from_utf8(word).unwrap_or_default()).collect();
        let number = reply.as_int().filter(|number| 0 < *number);
        match (client.protocol, &words[..], reply) {
            (Protocol::Http, [method, target, ..], _) => self.learn_from_http(client.db, (method, target), reply),
            (Protocol::Memcached, ["gets", ..], _) => {
                for line in reply.items().iter().map(Value::items) {
                    self.set_number(format!("0 revision({})", line[1].as_str()), line[4].as_int());
                }
            }
            (Protocol::Memcached, ["mg", key, ..], _) => {
                let flags = reply.items().first().map_or(&[][..], Value::items);
                let cas = flags.iter().find_map(|flag| flag.as_str().strip_prefix('c')?.parse().ok());
                self.set_number(format!("0 revision({key})"), cas.filter(|_| !flags.contains(&Value::text("Z"))));
            }
            (Protocol::Redis, ["SESSION", "OPEN", ..], _) => self.sessions.extend(number),
            (Protocol::Redis, ["LOCK", lock, session, ..], _) => self.set_grant(lock, session, number),
            (Protocol::Redis, ["DUMP", ..], Value::Text(dump)) => self.set("dump()", dump),
            (Protocol::Redis, ["DIGEST", ..], Value::Text(digest)) if digest.len() == 16 => {
                self.set("digest()", digest)
            }
            (Protocol::Redis, ["ITEMS", ..], Value::List(parts)) => {
                parts
                    .iter()
                    .find_map(|it| it.items().first())
                    .into_iter()
                    .for_each(|it| self.set("item()", it.bytes()));
            }
            _ => {}
        }
    }

    fn learn_from_http(&mut self, db: u8, (method, target): (&str, &str), response: &Value) {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let body = || response.get("body").parse_json();
        let is_done = matches!(response.get("status"), Value::Int(200 | 201));
        if let Some(key) = path.strip_prefix("/v1/kv/").filter(|_| !query.contains("consistency=stale")) {
            let stored = response.get("etag").as_int().filter(|_| is_done);
            self.stored_revisions.extend(stored.map(|revision| (db, key.to_owned(), revision)));
            self.set_number(format!("{db} revision({key})"), stored.or(response.get("steadfast-lease").as_int()));
        } else if !is_done || method != "POST" {
        } else if path == "/v1/backup/changes" {
            stream_mark(response.get("body").bytes())
                .inspect(|mark| self.set("mark()", mark.id.to_string().as_bytes()));
        } else if path == "/v1/sessions" {
            self.sessions.extend(body().get("id").as_int());
        } else if path.starts_with("/v1/users/app/tokens/") {
            self.set("token()", body().get("token").bytes());
        } else if let Some(lock) = path.strip_prefix("/v1/locks/") {
            let session = query.split('&').find_map(|it| it.strip_prefix("session=")).unwrap_or_default();
            self.set_grant(lock, session, body().get("fence").as_int());
        }
    }

    fn set_grant(&mut self, lock: &str, session: &str, token: Option<i64>) {
        self.set_number(format!("holder({lock})"), token.and(session.parse().ok()));
        self.set_number(format!("fence({lock})"), token);
    }

    fn set_number(&mut self, variable: String, number: Option<i64>) {
        self.values.extend(number.map(|number| (variable, number.to_string().into())));
    }

    fn set(&mut self, variable: &str, value: &[u8]) {
        self.values.insert(variable.to_owned(), Bytes::copy_from_slice(value));
    }
}
