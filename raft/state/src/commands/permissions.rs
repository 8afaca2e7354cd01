//! The permission that each command and request needs.

use steadfast_codec::types::Key;

use super::{Operation, Run};
use crate::entry::access::Rights;
use crate::entry::call::Call;
use crate::entry::request::{KeyCommand, RequestMode, WriteRequest};
use crate::permissions::{Denied, Need, Permission};

impl Permission {
    /// Returns that of the operation with this number.
    ///
    /// # Panics
    ///
    /// If there is no such operation.
    pub fn of(number: u16) -> Self {
        let operation = Operation::numbered(number).expect("calls are of listed operations");
        let need = match operation.run {
            // Each command of a script is checked when it runs.
            Run::Read(_) | Run::Script(_) => Need::Read,
            Run::Write(_) | Run::Copy(_) | Run::Ahead(_) => Need::Write,
        };
        Self::new(operation.name, operation.category, need)
    }
}

impl Rights {
    /// Checks a call. A pattern of `SORT` is checked as a key is, which holds since no prefix has a star.
    pub fn check_call(&self, call: &Call) -> Result<(), Denied> {
        self.check(&Permission::of(call.operation), call.keys())
    }

    /// Checks all that a request may do, whichever way a transaction goes. Only its conditions count as reads: that of
    /// a single command is part of the write, and `WATCH` was checked when it read.
    pub fn check_request(&self, request: &WriteRequest) -> Result<(), Denied> {
        let check = |permission, key: &Key| self.check(&permission, [key.as_bytes()]);
        if let RequestMode::Transaction { .. } = request.mode {
            request.conditions.iter().try_for_each(|it| check(Permission::GET, &it.key))?;
        }
        request.all_commands().try_for_each(|command| match command {
            KeyCommand::Get(key) => check(Permission::GET, key),
            KeyCommand::Put { key, .. } => check(Permission::SET, key),
            KeyCommand::Delete(key) => check(Permission::DEL, key),
            KeyCommand::Increment(increment) => check(Permission::INCRBY, &increment.key),
            KeyCommand::Call(call) => self.check_call(call),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::entry::access::Grant;

    fn texts(words: &str) -> Vec<String> {
        words.split_whitespace().map(str::to_owned).collect()
    }

    fn grant(read: &str, write: &str, commands: &str) -> Arc<Grant> {
        let [read, write, commands] = [read, write, commands].map(texts);
        Arc::new(Grant { read, write, commands, ..Grant::default() })
    }

    fn allows(rights: &Rights, command: &str) -> bool {
        let mut words = texts(command).into_iter();
        let (operation, _) = Operation::named(words.next().unwrap().as_bytes()).unwrap();
        rights.check_call(&Call { operation, words: words.map(Into::into).collect() }).is_ok()
    }

    #[test]
    fn roles_do_not_lend_each_other_commands() {
        let rights = Rights(vec![grant("", "a:", "+@hash -hdel"), grant("b:", "c:", "+@all")]);
        for command in ["HSET a:1 f v", "HGET a:1 f", "GET b:1", "DEL c:1", "SORT_RO c:l GET b:*"] {
            assert!(allows(&rights, command), "{command}");
        }
        for command in [
            "HDEL a:1 f",
            "DEL a:1",
            "SET b:1 v",
            "GET b",
            "MGET b:1 d:1",
            "COPY d:1 c:1",
            "SORT c:l STORE d:1",
            "SORT_RO c:l BY *",
            "SORT_RO c:l GET b*",
            "XREADGROUP GROUP STREAMS c:1 STREAMS d:1 0",
        ] {
            assert!(!allows(&rights, command), "{command}");
        }
    }

    #[test]
    fn http_requests_count_as_the_commands_they_are() {
        use Permission as P;
        for permission in [P::GET, P::SET, P::INCRBY, P::DEL, P::DUMP] {
            let (number, _) = Operation::named(permission.name.as_bytes()).unwrap();
            assert_eq!(Permission::of(number), permission);
        }
    }

    #[test]
    fn a_list_is_narrowed_to_granted_prefixes() {
        let rights = Rights(vec![grant("b/2 a/ a/x", "b/1", "+@all"), grant("c", "", "+get")]);
        let within = |prefix: &str| {
            let parts = rights.within(&Permission::SCAN, prefix.as_bytes());
            parts.map(|parts| String::from_utf8(parts.join(&b' ')).unwrap())
        };
        assert_eq!(within("").unwrap(), "a/ b/1 b/2");
        assert_eq!(within("b").unwrap(), "b/1 b/2");
        assert_eq!(within("a/xy").unwrap(), "a/xy");
        assert_eq!(within("c"), Err(Denied::Key("SCAN")));
    }
}
