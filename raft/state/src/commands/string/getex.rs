//! `GETEX`: reads a value and renews its TTL, as a sliding session needs.

use crate::commands::args::SYNTAX_ERROR;
use crate::commands::cost::Cost;
use crate::commands::key::expire::set_deadline;
use crate::commands::{Keys, Operation, Run};
use crate::entry::call::Output;
use crate::permissions::Category;

pub(crate) const GETEX: Operation = Operation {
    name: "GETEX",
    words: "key [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|PERSIST]",
    summary: "Returns a value and sets its key's expiry.",
    category: Category::String,
    keys: Keys::FIRST,
    cost: Cost::KEYS.value_reply(),
    run: Run::Write(|args| {
        let key = args.key()?;
        let moment = match args.option().as_deref() {
            None => None,
            Some("PERSIST") => Some(None),
            Some(option @ ("EX" | "PX" | "EXAT" | "PXAT")) => {
                Some(Some(args.option_moment(option)?))
            }
            Some(_) => return Err(SYNTAX_ERROR),
        };
        args.expect_at_most(0)?;
        Ok(Box::new(move |edit| {
            let Some(stored) = edit.string(&key)? else { return Ok(Output::Nil) };
            let (value, before) = (stored.value().into_bytes(), stored.deadline());
            if let Some(moment) = moment {
                let deadline = moment.map(|moment| moment.after(edit.now()));
                if deadline != before {
                    set_deadline(edit, &key, deadline);
                }
            }
            Ok(Output::Bytes(value))
        }))
    }),
};
