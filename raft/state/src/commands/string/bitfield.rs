//! `BITFIELD`: integers of any width at any bit offset of a value.

use std::collections::BTreeMap;

use super::bits::{check_offset, set_bit};
use super::{pad_and_update, string_to_pad};
use crate::commands::args::{RedisArgParser, SYNTAX_ERROR, parse_integer};
use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec};
use crate::entry::call::RedisReply;
use crate::failure::Failure;
use crate::keyspace::stored::StoredString;
use crate::permissions::AclCategory;

pub(crate) const BITFIELD: CommandSpec = CommandSpec {
    name: "BITFIELD",
    synopsis: "key [GET encoding offset | [OVERFLOW WRAP|SAT|FAIL] SET encoding offset value | INCRBY encoding offset increment ...]",
    summary: "Gets, sets and increments integers of up to 64 bits at any offset in a string.",
    category: AclCategory::Bitmap,
    keys: KeySpec::FIRST,
    cost: CommandCost::LONGEST_STRING,
    handler: CommandHandler::Write(|args| {
        let key = args.next_key()?;
        let steps = parse_bitfield_ops(args)?;
        args.write(|edit| {
            let writes = steps.iter().filter(|step| !matches!(step.kind, BitfieldOpKind::Get));
            let len = writes.map(|step| step.field.end_offset().div_ceil(8)).max().unwrap_or(0);
            if len == 0 {
                edit.read(&key);
            }
            let mut value = PatchedBytes::of(string_to_pad(edit, &key, len)?);
            let outputs = steps.iter().map(|step| step.execute(&mut value)).collect();
            let PatchedBytes { original, written } = value;
            // As in Redis, even a write that overflows extends the value.
            if original.len() < len || written.iter().any(|(at, byte)| original[*at] != *byte) {
                pad_and_update(edit, &key, len, |bytes| written.iter().for_each(|(at, byte)| bytes[*at] = *byte))?;
            }
            Ok(RedisReply::List(outputs))
        })
    }),
};

pub(crate) const BITFIELD_RO: CommandSpec = CommandSpec {
    name: "BITFIELD_RO",
    synopsis: "key [GET encoding offset [GET encoding offset ...]]",
    summary: "Read-only variant of BITFIELD.",
    cost: CommandCost::ARGUMENTS,
    handler: CommandHandler::Read(|args| {
        let key = args.next_key()?;
        let steps = parse_bitfield_ops(args)?;
        if steps.iter().any(|step| !matches!(step.kind, BitfieldOpKind::Get)) {
            return Err("BITFIELD_RO only supports the GET subcommand".into());
        }
        args.read(|view| {
            let value = &PatchedBytes::of(view.get_string(&key)?.map_or(&[], StoredString::value_bytes));
            let read = |step: &BitfieldOp| RedisReply::Integer(step.field.bits_to_integer(step.field.read(value)));
            Ok(RedisReply::List(steps.iter().map(read).collect()))
        })
    }),
    ..BITFIELD
};

#[derive(Clone, Copy, Debug)]
struct BitfieldSpec {
    signed: bool,
    bits: u32,
    offset: usize,
}

#[derive(Clone, Copy, Debug)]
enum BitfieldOpKind {
    Get,
    Set(i64),
    Add(i64),
}

#[derive(Clone, Copy, Debug)]
enum BitfieldOverflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Debug)]
struct BitfieldOp {
    field: BitfieldSpec,
    kind: BitfieldOpKind,
    overflow: BitfieldOverflow,
}

/// A string, and the bytes that the steps so far have written over it.
struct PatchedBytes<'a> {
    original: &'a [u8],
    written: BTreeMap<usize, u8>,
}

impl<'a> PatchedBytes<'a> {
    fn of(original: &'a [u8]) -> Self {
        Self { original, written: BTreeMap::new() }
    }

    fn get(&self, at: usize) -> u8 {
        self.written.get(&at).or(self.original.get(at)).copied().unwrap_or(0)
    }

    fn get_mut(&mut self, at: usize) -> &mut u8 {
        self.written.entry(at).or_insert(self.original.get(at).copied().unwrap_or(0))
    }
}

fn parse_bitfield_ops(args: &mut RedisArgParser<'_>) -> Result<Vec<BitfieldOp>, Failure> {
    let (mut steps, mut overflow) = (Vec::new(), BitfieldOverflow::Wrap);
    while let Some(option) = args.next_word_uppercased() {
        let what: fn(i64) -> BitfieldOpKind = match option.as_str() {
            "OVERFLOW" => {
                args.expect_option_args(1)?;
                overflow = match args.next_word_uppercased().as_deref() {
                    Some("WRAP") => BitfieldOverflow::Wrap,
                    Some("SAT") => BitfieldOverflow::Saturate,
                    Some("FAIL") => BitfieldOverflow::Fail,
                    _ => return Err("Invalid OVERFLOW type specified".into()),
                };
                continue;
            }
            "GET" => {
                args.expect_option_args(2)?;
                steps.push(BitfieldOp { field: BitfieldSpec::parse(args)?, kind: BitfieldOpKind::Get, overflow });
                continue;
            }
            "SET" => BitfieldOpKind::Set,
            "INCRBY" => BitfieldOpKind::Add,
            _ => return Err(SYNTAX_ERROR),
        };
        args.expect_option_args(3)?;
        let field = BitfieldSpec::parse(args)?;
        steps.push(BitfieldOp { field, kind: what(args.next_integer()?), overflow });
    }
    Ok(steps)
}

impl BitfieldSpec {
    fn parse(args: &mut RedisArgParser<'_>) -> Result<Self, Failure> {
        let bad_type = "Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.";
        let (signed, width) = match &args.next_bytes()?[..] {
            [b'i', width @ ..] => (true, width),
            [b'u', width @ ..] => (false, width),
            _ => return Err(bad_type.into()),
        };
        let bits = parse_integer(width).and_then(|bits| u32::try_from(bits).ok());
        let widest = if signed { 64 } else { 63 };
        let bits: u32 = bits.filter(|bits| (1..=widest).contains(bits)).ok_or(bad_type)?;
        // After a #, the offset is in units of this width.
        let (text, unit) = match &args.next_bytes()?[..] {
            [b'#', rest @ ..] => (rest, bits as usize),
            text => (text, 1),
        };
        let offset = parse_integer(text).and_then(|offset| usize::try_from(offset).ok());
        let offset = check_offset(offset.and_then(|offset| offset.checked_mul(unit)), args.value_bytes_max())?;
        Ok(Self { signed, bits, offset })
    }

    fn end_offset(self) -> usize {
        self.offset + self.bits as usize
    }

    /// Returns the field's bits in `value`, right-aligned. Bits past the end of `value` are zeros.
    fn read(self, value: &PatchedBytes<'_>) -> u64 {
        (self.offset..self.end_offset()).fold(0, |number, at| {
            let byte = value.get(at / 8);
            number << 1 | u64::from(byte >> (7 - at % 8) & 1)
        })
    }

    fn write(self, value: &mut PatchedBytes<'_>, number: u64) {
        for (at, bit) in (self.offset..self.end_offset()).zip((0..self.bits).rev()) {
            set_bit(value.get_mut(at / 8), at, number >> bit & 1 == 1);
        }
    }

    fn bits_to_integer(self, bits: u64) -> i64 {
        let unused = 64 - self.bits;
        let shifted = (bits << unused).cast_signed();
        if self.signed { shifted >> unused } else { bits.cast_signed() }
    }

    fn value_range(self) -> (i128, i128) {
        let size = 1_i128 << self.bits;
        if self.signed { (-size / 2, size / 2 - 1) } else { (0, size - 1) }
    }
}

impl BitfieldOp {
    fn execute(&self, value: &mut PatchedBytes<'_>) -> RedisReply {
        let field = self.field;
        let before = field.bits_to_integer(field.read(value));
        let (wanted, answers_before) = match self.kind {
            BitfieldOpKind::Get => return RedisReply::Integer(before),
            // Redis reads a negative value as a large unsigned one here.
            BitfieldOpKind::Set(number) if !field.signed => (i128::from(number.cast_unsigned()), true),
            BitfieldOpKind::Set(number) => (i128::from(number), true),
            BitfieldOpKind::Add(by) => (i128::from(before) + i128::from(by), false),
        };
        let (least, greatest) = field.value_range();
        let fitted = match self.overflow {
            BitfieldOverflow::Fail if !(least..=greatest).contains(&wanted) => return RedisReply::Nil,
            BitfieldOverflow::Saturate => wanted.clamp(least, greatest),
            BitfieldOverflow::Wrap | BitfieldOverflow::Fail => wanted,
        };
        // What does not fit loses its highest bits.
        let bits = u64::try_from(fitted & i128::from(u64::MAX)).expect("64 bits are left");
        field.write(value, bits);
        RedisReply::Integer(if answers_before { before } else { field.bits_to_integer(field.read(value)) })
    }
}
