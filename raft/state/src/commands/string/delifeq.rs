//! `DELIFEQ`, as in Valkey 9: releases a lock only if the caller still holds it.

use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Run};
use crate::entry::call::Output;
use crate::permissions::Category;

/// Deletes a key if it has the given value.
pub const DELIFEQ: Operation = Operation {
    name: "DELIFEQ",
    words: "key value",
    summary: "Deletes a key if it has this value. Returns 1 if it was deleted, otherwise 0.",
    category: Category::String,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Write(|args| {
        let (key, value) = (args.key()?, args.bytes()?.clone());
        Ok(Box::new(move |edit| {
            let is_equal = edit.string(&key)?.is_some_and(|stored| value == stored.value_bytes());
            Ok(Output::Integer((is_equal && edit.remove(&key)).into()))
        }))
    }),
};

#[cfg(test)]
mod tests {
    use crate::commands::{Operation, run_call};
    use crate::context::CallContext;
    use crate::entry::call::{Call, Output};
    use crate::failure::WRONG_TYPE;
    use crate::keyspace::{Changes, Keyspace};

    #[test]
    fn delifeq_deletes_only_an_equal_string() {
        let mut keyspace = Keyspace::default();
        for (command, expected) in [
            ("SET lock ann", Output::Done),
            ("DELIFEQ lock an", Output::Integer(0)),
            ("DELIFEQ lock ann", Output::Integer(1)),
            ("EXISTS lock", Output::Integer(0)),
            ("DELIFEQ lock ann", Output::Integer(0)),
            ("SADD set ann", Output::Integer(1)),
            ("DELIFEQ set ann", Output::Failed(WRONG_TYPE)),
            ("EXISTS set", Output::Integer(1)),
        ] {
            let mut words = command.split(' ');
            let (operation, _) = Operation::named(words.next().unwrap().as_bytes()).unwrap();
            let call = Call { operation, words: words.map(Into::into).collect() };
            let context = CallContext::outside(0);
            let output = run_call(&call, &mut keyspace, &mut Changes::default(), context);
            assert_eq!(output, expected, "{command}");
        }
    }
}
