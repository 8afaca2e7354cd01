//! `bit`: numbers as 32 bits.

use mlua::{Lua, Table, Variadic};

use super::error_with_location;

type UnaryBitOp = fn(i32) -> i32;
type BinaryBitOp = fn(i32, i32) -> i32;

pub(super) fn create_bit_library(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    let one: [(&str, UnaryBitOp); 3] = [("tobit", |a| a), ("bnot", |a| !a), ("bswap", i32::swap_bytes)];
    for (name, of) in one {
        library.set(name, lua.create_function(move |_, a: f64| Ok(of(to_low_32_bits(a))))?)?;
    }
    let many: [(&str, BinaryBitOp); 3] = [("band", |a, b| a & b), ("bor", |a, b| a | b), ("bxor", |a, b| a ^ b)];
    for (name, of) in many {
        let all = move |lua: &Lua, numbers: Variadic<f64>| {
            let all = numbers.iter().copied().map(to_low_32_bits).reduce(of);
            all.ok_or_else(|| error_with_location(lua, "bad argument #1 (number expected, got no value)"))
        };
        library.set(name, lua.create_function(all)?)?;
    }
    // The shift count is the lowest five bits.
    let moved: [(&str, BinaryBitOp); 5] = [
        ("lshift", |a, by| a.wrapping_shl(by.cast_unsigned())),
        ("rshift", |a, by| a.cast_unsigned().wrapping_shr(by.cast_unsigned()).cast_signed()),
        ("arshift", |a, by| a.wrapping_shr(by.cast_unsigned())),
        ("rol", |a, by| a.rotate_left(by.cast_unsigned() & 31)),
        ("ror", |a, by| a.rotate_right(by.cast_unsigned() & 31)),
    ];
    for (name, of) in moved {
        library.set(
            name,
            lua.create_function(move |_, (a, by): (f64, f64)| Ok(of(to_low_32_bits(a), to_low_32_bits(by))))?,
        )?;
    }
    let tohex = |_: &Lua, (a, digits): (f64, Option<f64>)| {
        let digits = digits.map_or(8, to_low_32_bits);
        let text = format!("{:08x}", to_low_32_bits(a));
        let count = usize::try_from(digits.unsigned_abs()).map_or(8, |count| count.min(8));
        let text = &text[8 - count..];
        Ok(if digits < 0 { text.to_uppercase() } else { text.to_owned() })
    };
    library.set("tohex", lua.create_function(tohex)?)?;
    Ok(library)
}

#[expect(clippy::cast_possible_truncation, reason = "that is what it is for")]
fn to_low_32_bits(number: f64) -> i32 {
    number.rem_euclid(4_294_967_296.0).round_ties_even() as i64 as i32
}
