//! Conversion between replies and Lua values, as Redis documents it.

use bytes::Bytes;
use mlua::{Lua, LuaString, MultiValue, Table, Value};
use steadfast_codec::limits;
use steadfast_state::commands::number::{float_for_client, format_float};
use steadfast_state::entry::call::{RedisReply, SCRIPT_DEPTH_MAX, VERBATIM_PREFIX_BYTES};
use steadfast_state::failure::Failure;
use steadfast_state::limit::SCRIPT_REPLY_TOO_LARGE;

use super::ScriptRunState;

/// Converts a reply to a Lua value, with RESP2 or RESP3 types. A long reply is interrupted by the script's time limit.
pub(super) fn reply_to_lua(lua: &Lua, output: &RedisReply, running: &ScriptRunState) -> mlua::Result<Value> {
    let is_resp3 = running.is_resp3.get();
    let field = |name: &str, value: Value| Ok(Value::Table(lua.create_table_from([(name, value)])?));
    let text = |text: &str| Ok(Value::String(lua.create_string(text)?));
    let of = |output: &RedisReply| running.check_limits(0).and_then(|()| reply_to_lua(lua, output, running));
    let list = |items: &mut dyn Iterator<Item = &RedisReply>| {
        let table = lua.create_table_with_capacity(items.size_hint().0, 0)?;
        for (place, item) in items.enumerate() {
            table.raw_seti(place + 1, of(item)?)?;
        }
        Ok(Value::Table(table))
    };
    let apart = |pairs: &[(RedisReply, RedisReply)]| {
        let table = lua.create_table()?;
        for (place, (name, item)) in pairs.iter().enumerate() {
            table.raw_seti(place + 1, list(&mut [name, item].into_iter())?)?;
        }
        Ok(Value::Table(table))
    };
    match output {
        RedisReply::WithMessages(reply, _) | RedisReply::WithReads(reply, _) | RedisReply::WithCalls(reply, _) => {
            of(reply)
        }
        RedisReply::Nil | RedisReply::NilList if is_resp3 => Ok(Value::Nil),
        RedisReply::Nil | RedisReply::NilList => Ok(Value::Boolean(false)),
        RedisReply::Boolean(value) if is_resp3 => Ok(Value::Boolean(*value)),
        RedisReply::Boolean(value) => of(&RedisReply::Integer((*value).into())),
        RedisReply::BigNumber(number) if is_resp3 => field("big_number", text(number)?),
        RedisReply::Verbatim(bytes) => {
            let string = lua.create_string(&bytes[VERBATIM_PREFIX_BYTES..])?;
            if !is_resp3 {
                return Ok(Value::String(string));
            }
            let format = lua.create_string(&bytes[..VERBATIM_PREFIX_BYTES - 1])?;
            field("verbatim_string", Value::Table(lua.create_table_from([("format", format), ("string", string)])?))
        }
        RedisReply::Done => field("ok", text("OK")?),
        RedisReply::Status(status) => field("ok", text(status)?),
        RedisReply::Failed(why) => field("err", text(&why.to_string())?),
        RedisReply::Error(why) => field("err", text(why)?),
        // As in Redis, a number of Lua: above 2^53 it is not exact.
        RedisReply::Integer(number) => Ok(Value::Number(*number as f64)),
        RedisReply::Bytes(bytes) => Ok(Value::String(lua.create_string(bytes)?)),
        RedisReply::Number(number) if is_resp3 => {
            field("double", Value::Number(number.parse().map_err(mlua::Error::external)?))
        }
        RedisReply::Number(number) | RedisReply::BigNumber(number) => text(&float_for_client(number)),
        RedisReply::Set(items) if is_resp3 => {
            let set = lua.create_table()?;
            items.iter().try_for_each(|item| set.raw_set(of(item)?, true))?;
            field("set", Value::Table(set))
        }
        RedisReply::List(items) | RedisReply::Set(items) => list(&mut items.iter()),
        RedisReply::Map(pairs) | RedisReply::Named(pairs) if is_resp3 => {
            let map = lua.create_table()?;
            pairs.iter().try_for_each(|(name, item)| map.raw_set(of(name)?, of(item)?))?;
            field("map", Value::Table(map))
        }
        RedisReply::Named(pairs) => apart(pairs),
        RedisReply::Pairs(pairs) if is_resp3 => apart(pairs),
        RedisReply::Map(pairs) | RedisReply::Pairs(pairs) => {
            list(&mut pairs.iter().flat_map(|(name, item)| [name, item]))
        }
    }
}

pub(super) fn lua_to_reply(value: &Value, running: &ScriptRunState) -> Result<RedisReply, Failure> {
    let bytes_left = limits::REPLY_BYTES_MAX.max(running.stage.borrow().reply_bytes_max());
    let item_bytes_min = running.stage.borrow().item_bytes_min().into();
    LuaToRedisReplyConverter { running, bytes_left, item_bytes_min }.convert(value, SCRIPT_DEPTH_MAX)
}

/// A reply being built. A shared table is counted once per reference.
struct LuaToRedisReplyConverter<'a> {
    running: &'a ScriptRunState,
    bytes_left: usize,
    item_bytes_min: usize,
}

impl LuaToRedisReplyConverter<'_> {
    fn convert(&mut self, value: &Value, depth: u16) -> Result<RedisReply, Failure> {
        if let Value::Table(table) = value {
            return self.convert_table(table, depth);
        }
        let output = match value {
            Value::String(text) => RedisReply::Bytes(Bytes::copy_from_slice(&text.as_bytes())),
            Value::Integer(number) => RedisReply::Integer(*number),
            #[expect(clippy::cast_possible_truncation, reason = "as in Redis, a fraction is cut off")]
            Value::Number(number) => RedisReply::Integer(*number as i64),
            Value::Boolean(value) if self.running.is_resp3.get() => RedisReply::Boolean(*value),
            Value::Boolean(true) => RedisReply::Integer(1),
            _ => RedisReply::Nil,
        };
        self.charge_bytes(output.approx_bytes().max(self.item_bytes_min))?;
        Ok(output)
    }

    fn charge_bytes(&mut self, bytes: usize) -> Result<(), Failure> {
        let left = self.bytes_left.checked_sub(bytes);
        self.bytes_left = left.ok_or(SCRIPT_REPLY_TOO_LARGE)?;
        Ok(())
    }

    fn convert_table(&mut self, table: &Table, depth: u16) -> Result<RedisReply, Failure> {
        let failed = |error: mlua::Error| Failure::from(error.to_string());
        let too_deep = || Failure::limit_exceeded("the answer of the script has too many tables in tables");
        let depth = depth.checked_sub(1).ok_or_else(too_deep)?;
        self.running.check_limits(0).map_err(failed)?;
        self.charge_bytes(RedisReply::List(Vec::new()).approx_bytes().max(self.item_bytes_min))?;
        let field = |name: &str| table.raw_get::<Value>(name).map_err(failed);
        let text = |text: &LuaString| text.to_string_lossy();
        if let Value::String(why) = field("err")? {
            let why = text(&why);
            self.charge_bytes(why.len())?;
            return Ok(RedisReply::Error(why));
        }
        if let Value::String(status) = field("ok")? {
            let status = text(&status);
            self.charge_bytes(status.len())?;
            return Ok(RedisReply::Status(status.into()));
        }
        if let Some(number) = as_number(&field("double")?) {
            return Ok(RedisReply::Number(format_float(number)));
        }
        if let Some(reply) = as_big_number_or_verbatim(table).map_err(failed)? {
            self.charge_bytes(reply.approx_bytes())?;
            return Ok(reply);
        }
        if let Value::Table(map) = field("map")? {
            let mut pairs = Vec::new();
            for pair in map.pairs::<Value, Value>() {
                let (name, item) = pair.map_err(failed)?;
                pairs.push((self.convert(&name, depth)?, self.convert(&item, depth)?));
            }
            return Ok(RedisReply::Map(pairs));
        }
        if let Value::Table(set) = field("set")? {
            let names = set.pairs::<Value, Value>();
            let names = names.map(|pair| self.convert(&pair.map_err(failed)?.0, depth));
            return Ok(RedisReply::Set(names.collect::<Result<_, _>>()?));
        }
        let mut items = Vec::new();
        loop {
            match table.raw_get::<Value>(items.len() + 1).map_err(failed)? {
                Value::Nil => return Ok(RedisReply::List(items)),
                item => items.push(self.convert(&item, depth)?),
            }
        }
    }
}

fn as_big_number_or_verbatim(table: &Table) -> mlua::Result<Option<RedisReply>> {
    if let Value::String(number) = table.raw_get("big_number")? {
        return Ok(Some(RedisReply::BigNumber(number.to_string_lossy().replace(['\r', '\n'], " "))));
    }
    if let Value::Table(parts) = table.raw_get("verbatim_string")?
        && let (Value::String(format), Value::String(text)) = (parts.raw_get("format")?, parts.raw_get("string")?)
    {
        return Ok(Some(RedisReply::verbatim(&format.as_bytes(), &text.as_bytes())));
    }
    Ok(None)
}

/// Returns a Lua value's number, if it is one. mlua has integers and floats, where Lua has one kind of number.
#[expect(clippy::cast_precision_loss, reason = "it was a number of Lua")]
pub(super) fn as_number(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(number) => Some(*number as f64),
        Value::Number(number) => Some(*number),
        _ => None,
    }
}

/// Converts a Lua string or number to a command argument. `None`: the value has another type.
pub(super) fn to_command_arg(value: &Value) -> Option<Bytes> {
    match value {
        Value::String(text) => Some(Bytes::copy_from_slice(&text.as_bytes())),
        Value::Integer(number) => Some(number.to_string().into()),
        // Scripts subtract by `HINCRBY key field -n`, and -0 is no integer.
        Value::Number(0.0) => Some("0".into()),
        Value::Number(number) => Some(float_for_client(&format_float(*number)).into_owned().into()),
        _ => None,
    }
}

/// Converts the strings and numbers among `values` to command arguments, within the script's memory limit.
pub(super) fn to_command_args(lua: &Lua, running: &ScriptRunState, values: &MultiValue) -> mlua::Result<Vec<Bytes>> {
    let (mut args, mut bytes) = (Vec::with_capacity(values.len()), 0);
    for arg in values.iter().filter_map(to_command_arg) {
        bytes += arg.len();
        running.check_copies(lua, bytes)?;
        args.push(arg);
    }
    Ok(args)
}

/// Converts a Lua string or number to the bytes of an argument, for callers that do not keep them.
pub(super) fn to_arg_bytes(value: &Value) -> Option<Vec<u8>> {
    to_command_arg(value).map(Vec::from)
}
