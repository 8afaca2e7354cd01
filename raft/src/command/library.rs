//! Libraries of functions in Lua, as the meta shard keeps them.
//!
//! ```text
//!   libraries   version u64 | count u16 | (name text | code value | functions u16 | function ...) ...
//!   function    name text | description text | flags u16 | flag text ...
//! ```

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, BytesMut};

use super::codec::DecodeError;
use super::codec::fields::{get_list, get_text, get_value, put_list, put_text, put_value};
use crate::types::Value;

/// All libraries of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Libraries {
    /// How often they were changed.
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
    /// What it says of itself; often nothing.
    pub description: String,
    /// Its flags, such as `no-writes`.
    pub flags: Vec<String>,
}

impl Libraries {
    /// Finds a function by its name, in whatever case.
    pub fn find(&self, name: &[u8]) -> Option<(&Library, &Function)> {
        self.by_name.values().find_map(|library| {
            let mut functions = library.functions.iter();
            Some((library, functions.find(|it| name.eq_ignore_ascii_case(it.name.as_bytes()))?))
        })
    }

    /// Returns how many bytes [`Libraries::put`] writes.
    pub fn bytes(&self) -> usize {
        let mut out = BytesMut::new();
        self.put(&mut out);
        out.len()
    }

    /// Appends their bytes.
    pub fn put(&self, out: &mut BytesMut) {
        out.put_u64(self.version);
        put_list(out, &self.by_name, |out, (name, library)| {
            put_text(out, name);
            put_value(out, &library.code);
            put_list(out, &library.functions, |out, function| {
                put_text(out, &function.name);
                put_text(out, &function.description);
                put_list(out, &function.flags, |out, flag| put_text(out, flag));
            });
        });
    }

    /// Takes them off the front of `input`.
    pub fn get(input: &mut impl Buf) -> Result<Self, DecodeError> {
        let version = input.try_get_u64()?;
        let by_name = get_list(input, |input| {
            let (name, code) = (get_text(input)?, get_value(input)?);
            let functions = get_list(input, |input| {
                let (name, description) = (get_text(input)?, get_text(input)?);
                Ok(Function { name, description, flags: get_list(input, get_text)? })
            })?;
            Ok((name, Library { code, functions }))
        })?;
        Ok(Self { version, by_name })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::meta::MetaCommand;
    use crate::command::{Command, Entry};
    use crate::state::State;
    use crate::state::content::Loader;
    use crate::types::LogTime;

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
