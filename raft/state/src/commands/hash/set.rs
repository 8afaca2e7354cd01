//! Changing hashes.

use steadfast_codec::types::Value;

use crate::commands::args::{Args, integer};
use crate::commands::cost::Cost;
use crate::commands::number::{long_float, sum};
use crate::commands::{Keys, Operation, Run, Write};
use crate::entry::call::Output;
use crate::failure::Failure;
use crate::permissions::Category;
use crate::values::hash::Hash;
use crate::values::sequence::Item;

pub(crate) const HSET: Operation = Operation {
    name: "HSET",
    words: "key field value [field value ...]",
    summary: "Sets hash fields and returns the number added.",
    category: Category::Hash,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.short_reply(),
    run: Run::Write(|args| set(args, Output::count)),
};

pub(crate) const HMSET: Operation = Operation {
    name: "HMSET",
    summary: "Sets hash fields.",
    run: Run::Write(|args| set(args, |_new| Output::Done)),
    ..HSET
};

pub(crate) const HSETNX: Operation = Operation {
    name: "HSETNX",
    words: "key field value",
    summary: "Sets a hash field only if it does not exist.",
    category: Category::Hash,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.short_reply(),
    run: Run::Write(|args| {
        let (key, field, value) = (args.key()?, args.value()?, args.value()?);
        Ok(Box::new(move |edit| {
            let now = edit.now();
            let is_new = edit.update(&key, |hash: &mut Hash| {
                let is_new = hash.get(field.as_bytes(), now).is_none();
                Ok(is_new && hash.set(field.as_bytes(), value.as_bytes(), now))
            });
            Ok(Output::Integer(is_new?.into()))
        }))
    }),
};

pub(crate) const HDEL: Operation = Operation {
    name: "HDEL",
    words: "key field [field ...]",
    summary: "Deletes hash fields and returns the number deleted.",
    category: Category::Hash,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.short_reply(),
    run: Run::Write(|args| {
        let (key, fields) = (args.key()?, args.values()?);
        Ok(Box::new(move |edit| {
            let now = edit.now();
            let removed = edit.update(&key, |hash: &mut Hash| {
                Ok(fields.iter().filter(|field| hash.remove(field.as_bytes(), now)).count())
            });
            Ok(Output::count(removed?))
        }))
    }),
};

pub(crate) const HINCRBY: Operation = Operation {
    name: "HINCRBY",
    words: "key field increment",
    summary: "Increments a hash field by an integer.",
    category: Category::Hash,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.short_reply(),
    run: Run::Write(|args| {
        let (key, field, by) = (args.key()?, args.value()?, args.integer()?);
        Ok(Box::new(move |edit| {
            let now = edit.now();
            let sum = edit.update(&key, |hash: &mut Hash| {
                let before = match hash.get(field.as_bytes(), now) {
                    None => 0,
                    Some(value) => integer(value.bytes()).ok_or("hash value is not an integer")?,
                };
                let overflow = "increment or decrement would overflow";
                let sum = before.checked_add(by).ok_or(overflow)?;
                hash.keep(field.as_bytes(), sum.to_string().as_bytes(), now);
                Ok(sum)
            });
            Ok(Output::Integer(sum?))
        }))
    }),
};

pub(crate) const HINCRBYFLOAT: Operation = Operation {
    name: "HINCRBYFLOAT",
    summary: "Increments a hash field by a floating-point number.",
    cost: Cost::KEYS,
    run: Run::Write(|args| {
        let (key, field, by) = (args.key()?, args.value()?, args.value()?);
        if long_float(by.as_bytes())?.is_infinite() {
            return Err("value is NaN or Infinity".into());
        }
        Ok(Box::new(move |edit| {
            let now = edit.now();
            let sum = edit.update(&key, |hash: &mut Hash| {
                let before = hash.get(field.as_bytes(), now).map_or(&b"0"[..], Item::bytes);
                long_float(before).map_err(|_no_number| "hash value is not a float")?;
                let sum = sum(before, by.as_bytes())?;
                hash.keep(field.as_bytes(), sum.as_bytes(), now);
                Ok(sum)
            });
            Ok(Output::Bytes(sum?.into()))
        }))
    }),
    ..HINCRBY
};

fn set(args: &mut Args<'_>, answer: fn(usize) -> Output) -> Result<Write, Failure> {
    let (key, pairs) = (args.key()?, args.pairs()?);
    Ok(Box::new(move |edit| {
        let now = edit.now();
        let added = edit.update(&key, |hash: &mut Hash| {
            let mut set =
                |field: &Value, value: &Value| hash.set(field.as_bytes(), value.as_bytes(), now);
            Ok(pairs.iter().filter(|(field, value)| set(field, value)).count())
        });
        Ok(answer(added?))
    }))
}
