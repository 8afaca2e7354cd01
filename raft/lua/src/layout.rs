//! `struct`: packs numbers and strings into bytes by a format string.
//!
//! ```text
//!   > <  big or little endian                    b B  one byte           s   a zero-terminated string
//!   =    native byte order                       h H  two                cN  one of N bytes, c0: as many as the
//!   !N   align numbers to their size             i I  four, iN: N             number before it says
//!   x    a padding byte                          l L  eight              f d  floating-point numbers
//! ```

use mlua::{Lua, LuaString, MultiValue, Table, Value};

use super::raised;
use super::value::word;

pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    library.set("pack", lua.create_function(pack)?)?;
    library.set("unpack", lua.create_function(unpack)?)?;
    let size = |lua: &Lua, format: LuaString| {
        let mut bytes = 0;
        for part in parts(lua, &format)? {
            bytes += part.gap(bytes);
            bytes += match part.kind {
                Kind::Text => {
                    return Err(raised(
                        lua,
                        "bad argument #1 to 'size' (variable-size format in 'size')",
                    ));
                }
                Kind::Fixed if part.bytes == 0 => {
                    return Err(raised(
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
enum Kind {
    Signed,
    Unsigned,
    Float,
    /// A zero-terminated string.
    Text,
    /// A fixed-length string.
    Fixed,
    Gap,
}

/// A part of a format.
#[derive(Clone, Copy, Debug)]
struct Part {
    kind: Kind,
    bytes: usize,
    is_little: bool,
    /// Numbers are aligned to their size, or to this.
    aligned: usize,
}

impl Part {
    /// Returns the padding needed before it at offset `at`.
    fn gap(&self, at: usize) -> usize {
        let is_number = matches!(self.kind, Kind::Signed | Kind::Unsigned | Kind::Float);
        let to = if is_number { self.bytes.min(self.aligned) } else { 1 };
        if to.is_power_of_two() { at.next_multiple_of(to) - at } else { 0 }
    }
}

fn parts(lua: &Lua, format: &LuaString) -> mlua::Result<Vec<Part>> {
    let format = format.as_bytes();
    let (mut is_little, mut aligned, mut at) = (cfg!(target_endian = "little"), 1, 0);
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
                is_little = *letter == b'<' || *letter == b'=' && cfg!(target_endian = "little");
                continue;
            }
            b'!' => {
                aligned = count.unwrap_or(8);
                if !aligned.is_power_of_two() {
                    return Err(raised(lua, "alignment is not a power of 2"));
                }
                continue;
            }
            b' ' => continue,
            b'b' => (Kind::Signed, 1),
            b'B' => (Kind::Unsigned, 1),
            b'h' => (Kind::Signed, 2),
            b'H' => (Kind::Unsigned, 2),
            b'l' => (Kind::Signed, 8),
            b'L' | b'T' => (Kind::Unsigned, 8),
            b'i' => (Kind::Signed, count.unwrap_or(4)),
            b'I' => (Kind::Unsigned, count.unwrap_or(4)),
            b'f' => (Kind::Float, 4),
            b'd' => (Kind::Float, 8),
            b's' => (Kind::Text, 0),
            b'c' => (Kind::Fixed, count.unwrap_or(1)),
            b'x' => (Kind::Gap, 1),
            other => {
                let why = format!("invalid format option '{}'", other.escape_ascii());
                return Err(raised(lua, &why));
            }
        };
        if matches!(letter, b'i' | b'I') && !(1..=32).contains(&bytes) {
            return Err(raised(lua, &format!("integral size {bytes} is larger than limit of 32")));
        }
        parts.push(Part { kind, bytes, is_little, aligned });
    }
    Ok(parts)
}

#[expect(
    clippy::cast_possible_truncation,
    reason = "a number is cut to the size that is asked for"
)]
fn pack(lua: &Lua, mut words: MultiValue) -> mlua::Result<LuaString> {
    let bad = |what: &str| raised(lua, &format!("bad argument to 'pack' ({what})"));
    let Some(Value::String(format)) = words.pop_front() else { return Err(bad("string expected")) };
    let mut out = Vec::new();
    for part in parts(lua, &format)? {
        out.resize(out.len() + part.gap(out.len()), 0);
        if part.kind == Kind::Gap {
            out.push(0);
            continue;
        }
        let word = words.pop_front().ok_or_else(|| bad("no value"))?;
        let mut bytes = match part.kind {
            Kind::Text | Kind::Fixed => {
                let text = self::word(&word).ok_or_else(|| bad("string expected"))?;
                let len = if part.bytes == 0 { text.len() } else { part.bytes };
                out.extend(text.get(..len).ok_or_else(|| bad("string too short"))?);
                out.extend((part.kind == Kind::Text).then_some(0));
                continue;
            }
            _ => {
                let number = lua.coerce_number(word)?.ok_or_else(|| bad("number expected"))?;
                match (part.kind, part.bytes) {
                    (Kind::Float, 4) => (number as f32).to_le_bytes().to_vec(),
                    (Kind::Float, _) => number.to_le_bytes().to_vec(),
                    _ => (number as i128).to_le_bytes().to_vec(),
                }
            }
        };
        let sign = if bytes.last().is_some_and(|last| 0x7f < *last) { 0xff } else { 0 };
        bytes.resize(part.bytes, sign);
        if !part.is_little {
            bytes.reverse();
        }
        out.extend(bytes);
    }
    lua.create_string(out)
}

#[expect(clippy::cast_precision_loss, reason = "Lua has no other numbers")]
fn unpack(
    lua: &Lua,
    (format, text, from): (LuaString, LuaString, Option<usize>),
) -> mlua::Result<MultiValue> {
    let short = || raised(lua, "bad argument #2 to 'unpack' (data string too short)");
    let text = text.as_bytes();
    let mut at = from.unwrap_or(1).saturating_sub(1);
    let mut values = MultiValue::new();
    for part in parts(lua, &format)? {
        at += part.gap(at);
        let rest = text.get(at..).ok_or_else(short)?;
        let (len, skipped) = match part.kind {
            Kind::Text => {
                let end = rest.iter().position(|byte| *byte == 0);
                let why = "unfinished string in data";
                (end.ok_or_else(|| raised(lua, why))?, 1)
            }
            // The preceding number is its length, and is not returned.
            Kind::Fixed if part.bytes == 0 => {
                let len = values.pop_back().and_then(|len| word(&len));
                let len = len.and_then(|len| str::from_utf8(&len).ok()?.parse().ok());
                let why = "format `c0' needs a previous size";
                (len.ok_or_else(|| raised(lua, why))?, 0)
            }
            _ => (part.bytes, 0),
        };
        let bytes = rest.get(..len).ok_or_else(short)?;
        at += len + skipped;
        let mut number = bytes.to_vec();
        if part.is_little {
            number.reverse();
        }
        values.push_back(match part.kind {
            Kind::Gap => continue,
            Kind::Text | Kind::Fixed => Value::String(lua.create_string(bytes)?),
            Kind::Float => Value::Number(match *number {
                [a, b, c, d] => f32::from_be_bytes([a, b, c, d]).into(),
                _ => f64::from_be_bytes(number.try_into().ok().ok_or_else(short)?),
            }),
            Kind::Signed | Kind::Unsigned => {
                let is_negative = part.kind == Kind::Signed && 0x7f < number[0];
                let first = if is_negative { -1 } else { 0 };
                Value::Number(
                    number.iter().fold(first, |sum: i128, byte| sum << 8 | i128::from(*byte))
                        as f64,
                )
            }
        });
    }
    values.push_back(Value::Integer(i64::try_from(at + 1).unwrap_or(i64::MAX)));
    Ok(values)
}
