//! `--db N` puts the keys of the source's database 0 beside those of its database N. Of two with the same name, one
//! would be lost.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};

use steadfast_client::api::bulk::Line;
use steadfast_client::api::key::parse_text_or_base64;

use crate::command::error::CliError;
use crate::output::escape::escape_line;

pub(super) struct MergedDatabases {
    pub(super) db: u8,
    /// Random, so that two names with one hash do not stop the next attempt too.
    hasher: RandomState,
    /// The hashes of the names so far: in database 0, and in `db`.
    hashes: [HashSet<u64>; 2],
}

impl MergedDatabases {
    /// `None`: this value of `--db` moves no keys.
    pub(super) fn new(db: Option<u8>) -> Option<Self> {
        db.filter(|db| 0 < *db).map(|db| Self { db, hasher: RandomState::new(), hashes: Default::default() })
    }

    /// Notes a key of the source, and fails if the other of the two databases has its name.
    pub(super) fn add(&mut self, db: u8, name: &[u8]) -> Result<(), CliError> {
        let Some(own) = [0, self.db].iter().position(|it| *it == db) else { return Ok(()) };
        let hash = self.hasher.hash_one(name);
        if self.hashes[1 - own].contains(&hash) {
            let (name, db) = (escape_line(name), self.db);
            let what = format!("the source has the key {name} in databases 0 and {db}, and --db {db} would lose one");
            return Err(CliError::usage(what, "choose a database that the source does not use, or leave out --db"));
        }
        self.hashes[own].insert(hash);
        Ok(())
    }

    /// Notes the key of a line, if it has one. What is wrong with a line is for the cluster to say.
    pub(super) fn add_line(&mut self, text: &[u8]) -> Result<(), CliError> {
        let Ok(Line { key, key64, db, .. }) = serde_json::from_slice::<Line>(text) else { return Ok(()) };
        let Ok(name) = parse_text_or_base64(key, key64, "key") else { return Ok(()) };
        self.add(db, &name)
    }
}
