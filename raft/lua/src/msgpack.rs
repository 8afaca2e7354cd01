//! `cmsgpack`: MessagePack, as in Redis scripts.

use std::rc::Rc;

use bytes::Buf;
use mlua::{Lua, LuaString, MultiValue, Table, Value};

use super::{ScriptRunState, error_with_location};

/// Maximum table nesting. Deeper tables are packed as nil.
const DEPTH_MAX: usize = 16;
/// Maximum table nesting when unpacking: each level uses the thread's stack.
const UNPACKED_DEPTH_MAX: usize = 128;
const MISSING_BYTES: &str = "Missing bytes in input.";
const BAD_FORMAT: &str = "Bad data format in input.";

pub(super) fn create_cmsgpack_library(lua: &Lua, running: &Rc<ScriptRunState>) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    let running = Rc::clone(running);
    let pack = move |lua: &Lua, values: MultiValue| {
        if values.is_empty() {
            return Err(error_with_location(lua, "bad argument #0 to 'pack' (MessagePack pack needs input.)"));
        }
        let mut out = Vec::new();
        values.iter().try_for_each(|value| encode_value(&running, value, &mut out, 0))?;
        lua.create_string(out)
    };
    let unpack = |lua: &Lua, text: LuaString| {
        let mut values = unpack_values(lua, &text, usize::MAX, 0)?;
        values.pop_front();
        Ok(values)
    };
    let unpack_one =
        |lua: &Lua, (text, offset): (LuaString, Option<usize>)| unpack_values(lua, &text, 1, offset.unwrap_or(0));
    let unpack_limit = |lua: &Lua, (text, limit, offset): (LuaString, usize, Option<usize>)| {
        unpack_values(lua, &text, limit, offset.unwrap_or(0))
    };
    library.set("pack", lua.create_function(pack)?)?;
    library.set("unpack", lua.create_function(unpack)?)?;
    library.set("unpack_one", lua.create_function(unpack_one)?)?;
    library.set("unpack_limit", lua.create_function(unpack_limit)?)?;
    Ok(library)
}

/// Returns the next offset (-1 at the end), followed by up to `limit` values read from `offset`.
fn unpack_values(lua: &Lua, text: &LuaString, limit: usize, offset: usize) -> mlua::Result<MultiValue> {
    let text = text.as_bytes();
    let Some(mut rest) = text.get(offset..) else {
        return Err(error_with_location(lua, "Start offset greater than input length."));
    };
    let mut values = MultiValue::new();
    while !rest.is_empty() && values.len() < limit {
        values.push_back(decode_value(lua, &mut rest, 0)?);
    }
    let next = if rest.is_empty() { -1 } else { i64::try_from(text.len() - rest.len()).unwrap_or(-1) };
    values.push_front(Value::Integer(next));
    Ok(values)
}

/// Appends a marker and a length or number in its shortest form: the first of `marks` that fits. Each of `marks` is a
/// marker and a width in bytes, twice that of the one before.
fn put_marker_and_len(count: u64, marks: &[(u8, u32)], out: &mut Vec<u8>) {
    let fits = |(_, bytes): &&(u8, u32)| *bytes == 8 || count >> (8 * bytes) == 0;
    let (mark, bytes) = marks.iter().find(fits).expect("what is in memory has a length of 32 bits");
    out.push(*mark);
    out.extend(&count.to_be_bytes()[8 - *bytes as usize..]);
}

fn encode_value(running: &ScriptRunState, value: &Value, out: &mut Vec<u8>, depth: usize) -> mlua::Result<()> {
    // A shared table is packed once per reference.
    running.check_limits(out.len())?;
    let short =
        |len: usize, mark: u8, below: u8| u8::try_from(len).ok().filter(|len| *len < below).map(|len| mark | len);
    match value {
        Value::Boolean(flag) => out.push(if *flag { 0xc3 } else { 0xc2 }),
        Value::Integer(number) => put_integer(*number, out),
        Value::Number(number) => put_number(*number, out),
        Value::String(text) => {
            let text = text.as_bytes();
            match short(text.len(), 0xa0, 32) {
                Some(mark) => out.push(mark),
                None => put_marker_and_len(text.len() as u64, &[(0xd9, 1), (0xda, 2), (0xdb, 4)], out),
            }
            out.extend(&*text);
        }
        Value::Table(table) if depth < DEPTH_MAX => {
            // One pair at a time: mlua can hold only a few thousand references at once.
            let (mut len, mut last_place) = (0, 0);
            for pair in table.pairs::<Value, Value>() {
                len += 1;
                last_place = last_place.max(pair?.0.as_usize().filter(|place| 0 < *place).unwrap_or(usize::MAX));
            }
            // An array has exactly the indexes from 1 to its length.
            if last_place == len {
                match short(len, 0x90, 16) {
                    Some(mark) => out.push(mark),
                    None => put_marker_and_len(len as u64, &[(0xdc, 2), (0xdd, 4)], out),
                }
                for place in 1..=len {
                    encode_value(running, &table.raw_get(place)?, out, depth + 1)?;
                }
                return Ok(());
            }
            match short(len, 0x80, 16) {
                Some(mark) => out.push(mark),
                None => put_marker_and_len(len as u64, &[(0xde, 2), (0xdf, 4)], out),
            }
            for pair in table.pairs::<Value, Value>() {
                let (name, value) = pair?;
                encode_value(running, &name, out, depth + 1)?;
                encode_value(running, &value, out, depth + 1)?;
            }
        }
        _ => out.push(0xc0),
    }
    Ok(())
}

fn put_integer(number: i64, out: &mut Vec<u8>) {
    let bytes = number.to_be_bytes();
    let signed = [(0xd0, 1), (0xd1, 2), (0xd2, 4), (0xd3, 8)];
    match number {
        -32..=127 => out.push(bytes[7]),
        128.. => put_marker_and_len(number.unsigned_abs(), &[(0xcc, 1), (0xcd, 2), (0xce, 4), (0xcf, 8)], out),
        _ => {
            let fits = |(_, bytes): &&(u8, usize)| -1 == number >> (8 * bytes - 1).min(63);
            let (mark, len) = signed.iter().find(fits).expect("all fit into eight bytes");
            out.push(*mark);
            out.extend(&bytes[8 - len..]);
        }
    }
}

#[expect(clippy::cast_possible_truncation, reason = "what it loses is looked at")]
fn put_number(number: f64, out: &mut Vec<u8>) {
    let whole = number as i64;
    if whole as f64 == number && whole != i64::MAX {
        return put_integer(whole, out);
    }
    if f64::from(number as f32) == number {
        out.push(0xca);
        out.extend((number as f32).to_be_bytes());
    } else {
        out.push(0xcb);
        out.extend(number.to_be_bytes());
    }
}

#[expect(clippy::cast_precision_loss, reason = "Lua has no other numbers")]
fn decode_value(lua: &Lua, rest: &mut &[u8], depth: usize) -> mlua::Result<Value> {
    let missing = |_| error_with_location(lua, MISSING_BYTES);
    let number = |number: i64| Ok(Value::Number(number as f64));
    let mark = rest.try_get_u8().map_err(missing)?;
    let len = match mark {
        0x00..0x80 => return number(mark.into()),
        0xe0.. => return number(mark.cast_signed().into()),
        0x80..0xa0 => u32::from(mark & 0x0f),
        0xa0..0xc0 => u32::from(mark & 0x1f),
        0xc0 => return Ok(Value::Nil),
        0xc2 | 0xc3 => return Ok(Value::Boolean(mark == 0xc3)),
        0xca => return Ok(Value::Number(rest.try_get_f32().map_err(missing)?.into())),
        0xcb => return Ok(Value::Number(rest.try_get_f64().map_err(missing)?)),
        0xcc => return number(rest.try_get_u8().map_err(missing)?.into()),
        0xcd => return number(rest.try_get_u16().map_err(missing)?.into()),
        0xce => return number(rest.try_get_u32().map_err(missing)?.into()),
        0xcf => return Ok(Value::Number(rest.try_get_u64().map_err(missing)? as f64)),
        0xd0 => return number(rest.try_get_i8().map_err(missing)?.into()),
        0xd1 => return number(rest.try_get_i16().map_err(missing)?.into()),
        0xd2 => return number(rest.try_get_i32().map_err(missing)?.into()),
        0xd3 => return number(rest.try_get_i64().map_err(missing)?),
        0xc4 | 0xd9 => rest.try_get_u8().map_err(missing)?.into(),
        0xc5 | 0xda | 0xdc | 0xde => rest.try_get_u16().map_err(missing)?.into(),
        0xc6 | 0xdb | 0xdd | 0xdf => rest.try_get_u32().map_err(missing)?,
        _ => return Err(error_with_location(lua, BAD_FORMAT)),
    };
    let len = usize::try_from(len).unwrap_or(usize::MAX);
    if depth == UNPACKED_DEPTH_MAX {
        return Err(error_with_location(lua, BAD_FORMAT));
    }
    match mark {
        0x90..0xa0 | 0xdc | 0xdd => {
            let table = lua.create_table()?;
            for place in 1..=len {
                table.raw_seti(place, decode_value(lua, rest, depth + 1)?)?;
            }
            Ok(Value::Table(table))
        }
        0x80..0x90 | 0xde | 0xdf => {
            let table = lua.create_table()?;
            for _ in 0..len {
                let (name, value) = (decode_value(lua, rest, depth + 1)?, decode_value(lua, rest, depth + 1)?);
                if name.is_nil() || name.as_f64().is_some_and(f64::is_nan) {
                    return Err(error_with_location(lua, BAD_FORMAT));
                }
                table.raw_set(name, value)?;
            }
            Ok(Value::Table(table))
        }
        _ => {
            let (text, after) = rest.split_at_checked(len).ok_or_else(|| error_with_location(lua, MISSING_BYTES))?;
            *rest = after;
            Ok(Value::String(lua.create_string(text)?))
        }
    }
}
