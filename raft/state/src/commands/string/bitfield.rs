//! `BITFIELD`: integers of any width at any bit offset of a value.

use super::bits::check_offset;
use super::{extended, replace};
use crate::commands::args::{Args, SYNTAX_ERROR, integer};
use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Run};
use crate::entry::call::Output;
use crate::failure::Failure;
use crate::keyspace::stored::Plain;
use crate::permissions::Category;

pub(crate) const BITFIELD: Operation = Operation {
    name: "BITFIELD",
    words: "key [GET encoding offset | [OVERFLOW WRAP|SAT|FAIL] SET encoding offset value | INCRBY encoding offset increment ...]",
    summary: "Gets, sets and increments integers of up to 64 bits at any offset in a string.",
    category: Category::Bitmap,
    keys: Keys::FIRST,
    cost: Cost::LONGEST_STRING,
    run: Run::Write(|args| {
        let key = args.key()?;
        let steps = steps(args)?;
        Ok(Box::new(move |edit| {
            let writes = steps.iter().filter(|step| !matches!(step.what, What::Get));
            let len = writes.map(|step| step.field.end().div_ceil(8)).max();
            let mut bytes = extended(edit, &key, len.unwrap_or(0))?;
            let outputs = steps.iter().map(|step| step.take(&mut bytes)).collect();
            // As in Redis, even a write that overflows extends the value.
            if len.is_some() && edit.string(&key)?.map(Plain::value_bytes) != Some(&bytes) {
                replace(edit, &key, bytes)?;
            }
            Ok(Output::List(outputs))
        }))
    }),
};

pub(crate) const BITFIELD_RO: Operation = Operation {
    name: "BITFIELD_RO",
    words: "key [GET encoding offset [GET encoding offset ...]]",
    summary: "Read-only variant of BITFIELD.",
    cost: Cost::KEYS,
    run: Run::Read(|args| {
        let key = args.key()?;
        let steps = steps(args)?;
        if steps.iter().any(|step| !matches!(step.what, What::Get)) {
            return Err("BITFIELD_RO only supports the GET subcommand".into());
        }
        Ok(Box::new(move |view| {
            let value = view.string(&key)?.map_or(&[][..], Plain::value_bytes);
            let read = |step: &Step| Output::Integer(step.field.shown(step.field.read(value)));
            Ok(Output::List(steps.iter().map(read).collect()))
        }))
    }),
    ..BITFIELD
};

/// Where a number is.
#[derive(Clone, Copy, Debug)]
struct Field {
    signed: bool,
    bits: u32,
    offset: usize,
}

#[derive(Clone, Copy, Debug)]
enum What {
    Get,
    Set(i64),
    Add(i64),
}

/// What becomes of a number that does not fit.
#[derive(Clone, Copy, Debug)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Debug)]
struct Step {
    field: Field,
    what: What,
    overflow: Overflow,
}

fn steps(args: &mut Args<'_>) -> Result<Vec<Step>, Failure> {
    let (mut steps, mut overflow) = (Vec::new(), Overflow::Wrap);
    while let Some(option) = args.option() {
        let what: fn(i64) -> What = match option.as_str() {
            "OVERFLOW" => {
                args.expect_for_option(1)?;
                overflow = match args.option().as_deref() {
                    Some("WRAP") => Overflow::Wrap,
                    Some("SAT") => Overflow::Saturate,
                    Some("FAIL") => Overflow::Fail,
                    _ => return Err("Invalid OVERFLOW type specified".into()),
                };
                continue;
            }
            "GET" => {
                args.expect_for_option(2)?;
                steps.push(Step { field: Field::parse(args)?, what: What::Get, overflow });
                continue;
            }
            "SET" => What::Set,
            "INCRBY" => What::Add,
            _ => return Err(SYNTAX_ERROR),
        };
        args.expect_for_option(3)?;
        let field = Field::parse(args)?;
        steps.push(Step { field, what: what(args.integer()?), overflow });
    }
    Ok(steps)
}

impl Field {
    fn parse(args: &mut Args<'_>) -> Result<Self, Failure> {
        let bad_type = "Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.";
        let (signed, width) = match &args.bytes()?[..] {
            [b'i', width @ ..] => (true, width),
            [b'u', width @ ..] => (false, width),
            _ => return Err(bad_type.into()),
        };
        let bits = integer(width).and_then(|bits| u32::try_from(bits).ok());
        let widest = if signed { 64 } else { 63 };
        let bits: u32 = bits.filter(|bits| (1..=widest).contains(bits)).ok_or(bad_type)?;
        // After a #, the offset is in units of this width.
        let (text, unit) = match &args.bytes()?[..] {
            [b'#', rest @ ..] => (rest, bits as usize),
            text => (text, 1),
        };
        let offset = integer(text).and_then(|offset| usize::try_from(offset).ok());
        let offset = check_offset(offset.and_then(|offset| offset.checked_mul(unit)))?;
        Ok(Self { signed, bits, offset })
    }

    fn end(self) -> usize {
        self.offset + self.bits as usize
    }

    /// Returns its bits, right-aligned. Bits past the end are zeros.
    fn read(self, value: &[u8]) -> u64 {
        (self.offset..self.end()).fold(0, |number, at| {
            let byte = value.get(at / 8).copied().unwrap_or(0);
            number << 1 | u64::from(byte >> (7 - at % 8) & 1)
        })
    }

    fn write(self, value: &mut [u8], number: u64) {
        for (at, bit) in (self.offset..self.end()).zip((0..self.bits).rev()) {
            let mask = 0x80 >> (at % 8);
            if number >> bit & 1 == 1 {
                value[at / 8] |= mask;
            } else {
                value[at / 8] &= !mask;
            }
        }
    }

    /// Returns the number that these bits stand for.
    fn shown(self, bits: u64) -> i64 {
        let unused = 64 - self.bits;
        let shifted = (bits << unused).cast_signed();
        if self.signed { shifted >> unused } else { bits.cast_signed() }
    }

    /// Returns the least and the greatest number that fit.
    fn bounds(self) -> (i128, i128) {
        let size = 1_i128 << self.bits;
        if self.signed { (-size / 2, size / 2 - 1) } else { (0, size - 1) }
    }
}

impl Step {
    /// Executes it, and returns its reply.
    fn take(&self, value: &mut [u8]) -> Output {
        let field = self.field;
        let before = field.shown(field.read(value));
        let (wanted, answers_before) = match self.what {
            What::Get => return Output::Integer(before),
            // Redis reads a negative value as a large unsigned one here.
            What::Set(number) if !field.signed => (i128::from(number.cast_unsigned()), true),
            What::Set(number) => (i128::from(number), true),
            What::Add(by) => (i128::from(before) + i128::from(by), false),
        };
        let (least, greatest) = field.bounds();
        let fitted = match self.overflow {
            Overflow::Fail if !(least..=greatest).contains(&wanted) => return Output::Nil,
            Overflow::Saturate => wanted.clamp(least, greatest),
            Overflow::Wrap | Overflow::Fail => wanted,
        };
        // What does not fit loses its highest bits.
        let bits = u64::try_from(fitted & i128::from(u64::MAX)).expect("64 bits are left");
        field.write(value, bits);
        Output::Integer(if answers_before { before } else { field.shown(field.read(value)) })
    }
}
