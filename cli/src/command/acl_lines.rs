//! The users of a Redis, as `ACL LIST` prints them and an ACL file holds them.

use std::io;

use super::redis_source::{RedisSourceConnection, SourceReply};

/// A user of a Redis. Its rules may hold passwords.
#[derive(Clone, PartialEq, Eq)]
pub struct AclUser {
    /// Its name.
    pub name: String,
    pub(super) rules: Vec<String>,
}

impl std::fmt::Debug for AclUser {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AclUser").field("name", &self.name).finish_non_exhaustive()
    }
}

impl AclUser {
    /// Reads a line, also with the number and the quotes that redis-cli adds in a terminal.
    pub(super) fn parse(line: &str) -> Option<Self> {
        let numbered = line.trim().split_once(") \"").filter(|(number, _)| number.parse::<u32>().is_ok());
        let line = numbered.map_or(Some(line), |(_, quoted)| quoted.strip_suffix('"'))?;
        let mut words = line.split_ascii_whitespace().map(str::to_owned);
        words.next().filter(|it| it == "user")?;
        Some(Self { name: words.next()?, rules: words.collect() })
    }

    /// Asks a server for its users. The inner error is its refusal.
    pub fn list(connection: &mut RedisSourceConnection) -> io::Result<Result<Vec<Self>, String>> {
        let parse = |line: &SourceReply| {
            if let SourceReply::String(line) = line { Self::parse(&String::from_utf8_lossy(line)) } else { None }
        };
        let malformed = || "its reply is no list of users".to_owned();
        Ok(match connection.ask(&[b"ACL", b"LIST"])? {
            SourceReply::Array(lines) => lines.iter().map(parse).collect::<Option<_>>().ok_or_else(malformed),
            SourceReply::Error(said) => Err(said),
            SourceReply::String(_) | SourceReply::Integer(_) | SourceReply::Nil => Err(malformed()),
        })
    }

    /// Whether it may log in.
    pub fn is_enabled(&self) -> bool {
        self.rules.iter().any(|it| it == "on")
    }

    /// Whether any password will do, or none.
    pub fn needs_no_password(&self) -> bool {
        self.rules.iter().any(|it| it == "nopass")
    }

    /// Returns the SHA-256 of each of its passwords.
    pub fn hashes(&self) -> Vec<String> {
        self.rules.iter().filter_map(|it| it.strip_prefix('#')).map(str::to_owned).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_read_as_people_copy_it_and_no_part_of_one_panics() {
        let expected = AclUser { name: "web".to_owned(), rules: ["on", "#ab", "~a:*"].map(str::to_owned).into() };
        for line in ["user web on #ab ~a:*", " user\tweb  on #ab ~a:* \r", "12) \"user web on #ab ~a:*\""] {
            assert_eq!(AclUser::parse(line).as_ref(), Some(&expected), "{line}");
            let parts = (0..line.len()).flat_map(|at| [&line[..at], &line[at..]]);
            assert!(parts.filter_map(AclUser::parse).all(|it| "web".starts_with(&it.name)));
        }
        assert_eq!(["", "user", "web on", "1) \"user web on"].map(AclUser::parse), [const { None }; 4]);
    }
}
