//! Conversion between replies and Lua values, as Redis documents it.

use bytes::Bytes;
use mlua::{Lua, LuaString, Table, Value};
use steadfast_codec::limits;
use steadfast_state::commands::number::shown;
use steadfast_state::entry::call::{DEPTH_MAX, Output};
use steadfast_state::failure::Failure;

use super::Running;

/// Converts a reply to a Lua value, with RESP2 or RESP3 types.
pub(super) fn to_lua(lua: &Lua, output: &Output, is_resp3: bool) -> mlua::Result<Value> {
    let field =
        |name: &str, value: Value| Ok(Value::Table(lua.create_table_from([(name, value)])?));
    let text = |text: &str| Ok(Value::String(lua.create_string(text)?));
    let of = |output: &Output| to_lua(lua, output, is_resp3);
    let list = |items: &mut dyn Iterator<Item = &Output>| {
        let table = lua.create_table()?;
        for (place, item) in items.enumerate() {
            table.raw_seti(place + 1, of(item)?)?;
        }
        Ok(Value::Table(table))
    };
    let apart = |pairs: &[(Output, Output)]| {
        let table = lua.create_table()?;
        for (place, (name, item)) in pairs.iter().enumerate() {
            table.raw_seti(place + 1, list(&mut [name, item].into_iter())?)?;
        }
        Ok(Value::Table(table))
    };
    match output {
        Output::Publishing(answer, _) => of(answer),
        Output::Nil if is_resp3 => Ok(Value::Nil),
        Output::Nil => Ok(Value::Boolean(false)),
        Output::Done => field("ok", text("OK")?),
        Output::Status(status) => field("ok", text(status)?),
        Output::Failed(why) => field("err", text(&why.to_string())?),
        Output::Error(why) => field("err", text(why)?),
        // As in Redis, a number of Lua: above 2^53 it is not exact.
        Output::Integer(number) => Ok(Value::Number(*number as f64)),
        Output::Bytes(bytes) => Ok(Value::String(lua.create_string(bytes)?)),
        Output::Number(number) if is_resp3 => {
            field("double", Value::Number(number.parse().map_err(mlua::Error::external)?))
        }
        Output::Number(number) => text(number),
        Output::Set(items) if is_resp3 => {
            let set = lua.create_table()?;
            items.iter().try_for_each(|item| set.raw_set(of(item)?, true))?;
            field("set", Value::Table(set))
        }
        Output::List(items) | Output::Set(items) => list(&mut items.iter()),
        Output::Map(pairs) | Output::Named(pairs) if is_resp3 => {
            let map = lua.create_table()?;
            pairs.iter().try_for_each(|(name, item)| map.raw_set(of(name)?, of(item)?))?;
            field("map", Value::Table(map))
        }
        Output::Named(pairs) => apart(pairs),
        Output::Pairs(pairs) if is_resp3 => apart(pairs),
        Output::Map(pairs) | Output::Pairs(pairs) => {
            list(&mut pairs.iter().flat_map(|(name, item)| [name, item]))
        }
    }
}

pub(super) fn to_output(value: &Value, running: &Running) -> Result<Output, Failure> {
    Answer { running, bytes_left: limits::ANSWER_BYTES_MAX }.of(value, DEPTH_MAX)
}

/// A reply being built. A shared table is counted once per reference.
struct Answer<'a> {
    running: &'a Running,
    bytes_left: usize,
}

impl Answer<'_> {
    fn of(&mut self, value: &Value, depth: u8) -> Result<Output, Failure> {
        if let Value::Table(table) = value {
            return self.of_table(table, depth);
        }
        let output = match value {
            Value::String(text) => Output::Bytes(Bytes::copy_from_slice(&text.as_bytes())),
            Value::Integer(number) => Output::Integer(*number),
            #[expect(
                clippy::cast_possible_truncation,
                reason = "as in Redis, a fraction is cut off"
            )]
            Value::Number(number) => Output::Integer(*number as i64),
            Value::Boolean(true) => Output::Integer(1),
            _ => Output::Nil,
        };
        self.take(output.bytes())?;
        Ok(output)
    }

    fn take(&mut self, bytes: usize) -> Result<(), Failure> {
        let left = self.bytes_left.checked_sub(bytes);
        self.bytes_left =
            left.ok_or_else(|| Failure::limit("the answer of the script is too large"))?;
        Ok(())
    }

    fn of_table(&mut self, table: &Table, depth: u8) -> Result<Output, Failure> {
        let failed = |error: mlua::Error| Failure::from(error.to_string());
        let too_deep = || Failure::limit("the answer of the script has too many tables in tables");
        let depth = depth.checked_sub(1).ok_or_else(too_deep)?;
        self.running.check_limits(0).map_err(failed)?;
        self.take(Output::List(Vec::new()).bytes())?;
        let field = |name: &str| table.raw_get::<Value>(name).map_err(failed);
        let text = |text: &LuaString| text.to_string_lossy();
        if let Value::String(why) = field("err")? {
            return Ok(Output::Error(text(&why)));
        }
        if let Value::String(status) = field("ok")? {
            return Ok(Output::Status(text(&status).into()));
        }
        if let Some(number) = number(&field("double")?) {
            return Ok(Output::Number(shown(number)));
        }
        if let Value::Table(map) = field("map")? {
            let mut pairs = Vec::new();
            for pair in map.pairs::<Value, Value>() {
                let (name, item) = pair.map_err(failed)?;
                pairs.push((self.of(&name, depth)?, self.of(&item, depth)?));
            }
            return Ok(Output::Map(pairs));
        }
        if let Value::Table(set) = field("set")? {
            let names = set.pairs::<Value, Value>();
            let names = names.map(|pair| self.of(&pair.map_err(failed)?.0, depth));
            return Ok(Output::Set(names.collect::<Result<_, _>>()?));
        }
        let mut items = Vec::new();
        loop {
            match table.raw_get::<Value>(items.len() + 1).map_err(failed)? {
                Value::Nil => return Ok(Output::List(items)),
                item => items.push(self.of(&item, depth)?),
            }
        }
    }
}

/// Returns a number: mlua has two kinds, where Lua has one.
#[expect(clippy::cast_precision_loss, reason = "it was a number of Lua")]
pub(super) fn number(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(number) => Some(*number as f64),
        Value::Number(number) => Some(*number),
        _ => None,
    }
}

/// Returns a command argument: a string or a number.
pub(super) fn word(value: &Value) -> Option<Bytes> {
    match value {
        Value::String(text) => Some(Bytes::copy_from_slice(&text.as_bytes())),
        Value::Integer(number) => Some(number.to_string().into()),
        Value::Number(number) => Some(shown(*number).into()),
        _ => None,
    }
}

/// The same, for callers that do not keep it.
pub(super) fn bytes(value: &Value) -> Option<Vec<u8>> {
    word(value).map(Vec::from)
}
