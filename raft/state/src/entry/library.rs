//! Libraries of functions in Lua, as the meta shard keeps them.

use std::collections::BTreeMap;

use steadfast_codec::types::Value;
use steadfast_codec::{Encode, layout, limits};
use steadfast_rdb::functions;

use crate::failure::Failure;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FunctionLibraries {
    /// Incremented by every change.
    pub version: u64,
    /// The libraries. No two have a function of the same name.
    pub by_name: BTreeMap<String, FunctionLibrary>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FunctionLibrary {
    pub code: Value,
    pub functions: Vec<LibraryFunction>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LibraryFunction {
    pub name: String,
    /// Its description; often empty.
    pub description: String,
    pub flags: Vec<String>,
}

impl FunctionLibraries {
    /// Finds a function by name, ignoring case.
    pub fn find_function(&self, name: &[u8]) -> Option<(&FunctionLibrary, &LibraryFunction)> {
        self.by_name.values().find_map(|library| {
            let mut functions = library.functions.iter();
            Some((library, functions.find(|it| name.eq_ignore_ascii_case(it.name.as_bytes()))?))
        })
    }

    /// Adds a library. An existing library of the same name is an error, unless `replaces` is set.
    pub fn add(&mut self, name: &str, library: &FunctionLibrary, replaces: bool) -> Result<(), Failure> {
        if self.by_name.remove(name).is_some() && !replaces {
            return Err(format!("Library '{name}' already exists").into());
        }
        if let Some((_, taken)) = library.functions.iter().find_map(|it| self.find_function(it.name.as_bytes())) {
            return Err(format!("Function {} already exists", taken.name).into());
        }
        self.by_name.insert(name.to_owned(), library.clone());
        Ok(())
    }

    /// Returns the payload of `FUNCTION DUMP`.
    pub fn dump(&self) -> Vec<u8> {
        functions::encode_libraries(self.by_name.values().map(|library| library.code.as_bytes()))
    }

    /// Returns the code of each library in a payload of `FUNCTION DUMP`.
    pub fn codes_in_dump(payload: &[u8]) -> Result<Vec<Vec<u8>>, Failure> {
        functions::decode_libraries(payload, limits::LIBRARIES_BYTES_MAX).map_err(|error| error.to_string().into())
    }

    pub fn encoded_bytes(&self) -> usize {
        self.encoded_len()
    }
}

layout!(struct FunctionLibraries { version, by_name });
layout!(struct FunctionLibrary { code, functions });
layout!(struct LibraryFunction { name, description, flags });

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use steadfast_codec::Decode;
    use steadfast_codec::types::LogTime;

    use super::*;
    use crate::entry::meta::MetaCommand;
    use crate::entry::{LogCommand, TimestampedLogCommands};
    use crate::machine::ShardStateMachine;
    use crate::machine::content::SnapshotStateLoader;

    /// These bytes are on users' disks.
    #[test]
    fn function_libraries_encoding_is_stable_and_survives_snapshots() {
        let golden = b"\0\0\0\0\0\0\0\x01\0\x01\0\x01l\0\0\0\x01c\0\x01\0\x01f\0\x01d\0\x01\0\x01x";
        let libraries = FunctionLibraries::get(&mut &golden[..]).unwrap();
        assert_eq!(libraries.find_function(b"F").unwrap().1.description, "d");
        assert!((0..golden.len()).all(|end| FunctionLibraries::get(&mut &golden[..end]).is_err()));
        let (mut state, commands) =
            (ShardStateMachine::default(), vec![LogCommand::Meta(MetaCommand::Libraries(libraries.into()))]);
        state.apply(&TimestampedLogCommands { stamp: LogTime(1), expired_max: 0, eviction: None, commands });
        let (mut loader, mut out) = (SnapshotStateLoader::default(), BytesMut::new());
        state.snapshot_chunks().for_each(|chunk| loader.feed(&chunk).unwrap());
        loader.finish().unwrap().cluster_map().libraries().put(&mut out);
        assert_eq!(out, golden[..]);
    }
}
