//! Libraries of functions in Lua, as the meta shard keeps them.

use std::collections::BTreeMap;

use steadfast_codec::types::Value;
use steadfast_codec::{Encode, layout};

/// All libraries of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Libraries {
    /// Incremented by every change.
    pub version: u64,
    /// The libraries. No two have a function of the same name.
    pub by_name: BTreeMap<String, Library>,
}

/// What `FUNCTION LOAD` has loaded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Library {
    /// Its code, as it was sent.
    pub code: Value,
    /// The functions that it registers.
    pub functions: Vec<Function>,
}

/// A function that `FCALL` can call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Function {
    /// Its name.
    pub name: String,
    /// Its description; often empty.
    pub description: String,
    /// Its flags, such as `no-writes`.
    pub flags: Vec<String>,
}

impl Libraries {
    /// Finds a function by name, ignoring case.
    pub fn find(&self, name: &[u8]) -> Option<(&Library, &Function)> {
        self.by_name.values().find_map(|library| {
            let mut functions = library.functions.iter();
            Some((library, functions.find(|it| name.eq_ignore_ascii_case(it.name.as_bytes()))?))
        })
    }

    /// Returns how many bytes they take when encoded.
    pub fn bytes(&self) -> usize {
        self.encoded_len()
    }
}

layout!(struct Libraries { version, by_name });
layout!(struct Library { code, functions });
layout!(struct Function { name, description, flags });

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use steadfast_codec::Decode;
    use steadfast_codec::types::LogTime;

    use super::*;
    use crate::entry::meta::MetaCommand;
    use crate::entry::{Command, Entry};
    use crate::machine::State;
    use crate::machine::content::Loader;

    /// These bytes are on users' disks.
    #[test]
    fn libraries_keep_their_bytes_and_outlive_snapshots() {
        let golden = b"\0\0\0\0\0\0\0\x01\0\x01\0\x01l\0\0\0\x01c\0\x01\0\x01f\0\x01d\0\x01\0\x01x";
        let libraries = Libraries::get(&mut &golden[..]).unwrap();
        assert_eq!(libraries.find(b"F").unwrap().1.description, "d");
        assert!((0..golden.len()).all(|end| Libraries::get(&mut &golden[..end]).is_err()));
        let (mut state, commands) =
            (State::default(), vec![Command::Meta(MetaCommand::Libraries(libraries.into()))]);
        state.apply(&Entry { stamp: LogTime(1), expired_max: 0, eviction: None, commands });
        let (mut loader, mut out) = (Loader::default(), BytesMut::new());
        state.chunks().for_each(|chunk| loader.feed(&chunk).unwrap());
        loader.finish().unwrap().meta().libraries().put(&mut out);
        assert_eq!(out, golden[..]);
    }
}
