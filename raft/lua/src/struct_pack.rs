//! `struct`: packs numbers and strings into bytes by a format string.
//!
//! ```text
//!   > <  big or little endian                    b B  one byte           s   a zero-terminated string
//!   =    native byte order                       h H  two                cN  one of N bytes, c0: as many as the
//!   !N   align numbers to their size             i I  four, iN: N             number before it says
//!   x    a padding byte                          l L  eight              f d  floating-point numbers
//! ```

use std::rc::Rc;

use mlua::{Lua, LuaString, MultiValue, Table, Value};

use super::value::to_command_arg;
use super::{ScriptRunState, error_with_location};

pub(super) fn create_struct_library(lua: &Lua, running: &Rc<ScriptRunState>) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    let running = Rc::clone(running);
    library.set("pack", lua.create_function(move |lua, args: MultiValue| struct_pack(lua, &running, args))?)?;
    library.set("unpack", lua.create_function(struct_unpack)?)?;
    let size = |lua: &Lua, format: LuaString| {
        let mut bytes = 0;
        for part in parse_format(lua, &format)? {
            bytes += part.padding_at(bytes);
            bytes += match part.kind {
                LuaStructPackFieldKind::Text => {
                    return Err(error_with_location(lua, "bad argument #1 to 'size' (variable-size format in 'size')"));
                }
                LuaStructPackFieldKind::Fixed if part.bytes == 0 => {
                    return Err(error_with_location(
                        lua,
                        "bad argument #1 to 'size' (variable-length format in 'size')",
                    ));
                }
                _ => part.bytes,
            };
        }
        Ok(bytes)
    };
    library.set("size", lua.create_function(size)?)?;
    Ok(library)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LuaStructPackFieldKind {
    Signed,
    Unsigned,
    Float,
    /// A zero-terminated string.
    Text,
    /// A fixed-length string.
    Fixed,
    Padding,
}

#[derive(Clone, Copy, Debug)]
struct LuaStructPackField {
    kind: LuaStructPackFieldKind,
    bytes: usize,
    is_little_endian: bool,
    /// A number is aligned to its size or to this many bytes, whichever is less.
    alignment: usize,
}

impl LuaStructPackField {
    /// Returns the padding needed before the field at offset `at`.
    fn padding_at(&self, at: usize) -> usize {
        let is_number = matches!(
            self.kind,
            LuaStructPackFieldKind::Signed | LuaStructPackFieldKind::Unsigned | LuaStructPackFieldKind::Float
        );
        let to = if is_number { self.bytes.min(self.alignment) } else { 1 };
        if to.is_power_of_two() { at.next_multiple_of(to) - at } else { 0 }
    }
}

fn parse_format(lua: &Lua, format: &LuaString) -> mlua::Result<Vec<LuaStructPackField>> {
    let format = format.as_bytes();
    let (mut is_little_endian, mut alignment, mut at) = (cfg!(target_endian = "little"), 1, 0);
    let mut parts = Vec::new();
    while let Some(letter) = format.get(at) {
        at += 1;
        let digits = format[at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        let takes_count = matches!(letter, b'i' | b'I' | b'c' | b'!');
        let count = (takes_count && 0 < digits).then(|| {
            let count = str::from_utf8(&format[at..at + digits]).ok();
            at += digits;
            count.and_then(|count| count.parse().ok()).unwrap_or(usize::MAX)
        });
        let (kind, bytes) = match letter {
            b'>' | b'<' | b'=' => {
                is_little_endian = *letter == b'<' || *letter == b'=' && cfg!(target_endian = "little");
                continue;
            }
            b'!' => {
                alignment = count.unwrap_or(8);
                if !alignment.is_power_of_two() {
                    return Err(error_with_location(lua, "alignment is not a power of 2"));
                }
                continue;
            }
            b' ' => continue,
            b'b' => (LuaStructPackFieldKind::Signed, 1),
            b'B' => (LuaStructPackFieldKind::Unsigned, 1),
            b'h' => (LuaStructPackFieldKind::Signed, 2),
            b'H' => (LuaStructPackFieldKind::Unsigned, 2),
            b'l' => (LuaStructPackFieldKind::Signed, 8),
            b'L' | b'T' => (LuaStructPackFieldKind::Unsigned, 8),
            b'i' => (LuaStructPackFieldKind::Signed, count.unwrap_or(4)),
            b'I' => (LuaStructPackFieldKind::Unsigned, count.unwrap_or(4)),
            b'f' => (LuaStructPackFieldKind::Float, 4),
            b'd' => (LuaStructPackFieldKind::Float, 8),
            b's' => (LuaStructPackFieldKind::Text, 0),
            b'c' => (LuaStructPackFieldKind::Fixed, count.unwrap_or(1)),
            b'x' => (LuaStructPackFieldKind::Padding, 1),
            other => {
                let why = format!("invalid format option '{}'", other.escape_ascii());
                return Err(error_with_location(lua, &why));
            }
        };
        if matches!(letter, b'i' | b'I') && !(1..=32).contains(&bytes) {
            return Err(error_with_location(lua, &format!("integral size {bytes} is larger than limit of 32")));
        }
        parts.push(LuaStructPackField { kind, bytes, is_little_endian, alignment });
    }
    Ok(parts)
}

#[expect(clippy::cast_possible_truncation, reason = "a number is cut to the size that is asked for")]
fn struct_pack(lua: &Lua, running: &ScriptRunState, mut args: MultiValue) -> mlua::Result<LuaString> {
    let bad = |what: &str| error_with_location(lua, &format!("bad argument to 'pack' ({what})"));
    let Some(Value::String(format)) = args.pop_front() else { return Err(bad("string expected")) };
    let mut out = Vec::new();
    for part in parse_format(lua, &format)? {
        running.check_copies(lua, out.len())?;
        out.resize(out.len() + part.padding_at(out.len()), 0);
        if part.kind == LuaStructPackFieldKind::Padding {
            out.push(0);
            continue;
        }
        let arg = args.pop_front().ok_or_else(|| bad("no value"))?;
        let mut bytes = match part.kind {
            LuaStructPackFieldKind::Text | LuaStructPackFieldKind::Fixed => {
                let text = to_command_arg(&arg).ok_or_else(|| bad("string expected"))?;
                let len = if part.bytes == 0 { text.len() } else { part.bytes };
                out.extend(text.get(..len).ok_or_else(|| bad("string too short"))?);
                out.extend((part.kind == LuaStructPackFieldKind::Text).then_some(0));
                continue;
            }
            _ => {
                let number = lua.coerce_number(arg)?.ok_or_else(|| bad("number expected"))?;
                match (part.kind, part.bytes) {
                    (LuaStructPackFieldKind::Float, 4) => (number as f32).to_le_bytes().to_vec(),
                    (LuaStructPackFieldKind::Float, _) => number.to_le_bytes().to_vec(),
                    _ => (number as i128).to_le_bytes().to_vec(),
                }
            }
        };
        let sign = if bytes.last().is_some_and(|last| 0x7f < *last) { 0xff } else { 0 };
        bytes.resize(part.bytes, sign);
        if !part.is_little_endian {
            bytes.reverse();
        }
        out.extend(bytes);
    }
    lua.create_string(out)
}

#[expect(clippy::cast_precision_loss, reason = "Lua has no other numbers")]
fn struct_unpack(lua: &Lua, (format, text, from): (LuaString, LuaString, Option<usize>)) -> mlua::Result<MultiValue> {
    let short = || error_with_location(lua, "bad argument #2 to 'unpack' (data string too short)");
    let text = text.as_bytes();
    let mut at = from.unwrap_or(1).saturating_sub(1);
    let mut values = MultiValue::new();
    for part in parse_format(lua, &format)? {
        at += part.padding_at(at);
        let rest = text.get(at..).ok_or_else(short)?;
        let (len, skipped) = match part.kind {
            LuaStructPackFieldKind::Text => {
                let end = rest.iter().position(|byte| *byte == 0);
                let why = "unfinished string in data";
                (end.ok_or_else(|| error_with_location(lua, why))?, 1)
            }
            // The preceding number is its length, and is not returned.
            LuaStructPackFieldKind::Fixed if part.bytes == 0 => {
                let len = values.pop_back().and_then(|len| to_command_arg(&len));
                let len = len.and_then(|len| str::from_utf8(&len).ok()?.parse().ok());
                let why = "format `c0' needs a previous size";
                (len.ok_or_else(|| error_with_location(lua, why))?, 0)
            }
            _ => (part.bytes, 0),
        };
        let bytes = rest.get(..len).ok_or_else(short)?;
        at += len + skipped;
        let mut number = bytes.to_vec();
        if part.is_little_endian {
            number.reverse();
        }
        values.push_back(match part.kind {
            LuaStructPackFieldKind::Padding => continue,
            LuaStructPackFieldKind::Text | LuaStructPackFieldKind::Fixed => Value::String(lua.create_string(bytes)?),
            LuaStructPackFieldKind::Float => Value::Number(match *number {
                [a, b, c, d] => f32::from_be_bytes([a, b, c, d]).into(),
                _ => f64::from_be_bytes(number.try_into().ok().ok_or_else(short)?),
            }),
            LuaStructPackFieldKind::Signed | LuaStructPackFieldKind::Unsigned => {
                let is_negative = part.kind == LuaStructPackFieldKind::Signed && 0x7f < number[0];
                let first = if is_negative { -1 } else { 0 };
                Value::Number(number.iter().fold(first, |sum: i128, byte| sum << 8 | i128::from(*byte)) as f64)
            }
        });
    }
    values.push_back(Value::Integer(i64::try_from(at + 1).unwrap_or(i64::MAX)));
    Ok(values)
}
