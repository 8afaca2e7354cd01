//! `FUNCTION`: the libraries of the whole cluster.

use steadfast_codec::limits;
use steadfast_state::commands::args::echoed;
use steadfast_state::commands::pattern::matches;
use steadfast_state::commands::script::NOT_BUSY;
use steadfast_state::entry::call::Output;
use steadfast_state::entry::library::{Function, Libraries};
use steadfast_state::failure::Failure;
use tokio::time::Instant;

use super::introspection::help;
use crate::resp::command::CommandFlag::{Admin, Audit};
use crate::resp::command::CommandHandler::{Async, Now};
use crate::resp::command::{HandlerResult, Invocation, MANY, Subcommand, is_word};
use crate::resp::port::Port;
use crate::resp::reply::{count, map, text};

#[rustfmt::skip]
pub(super) const SUBCOMMANDS: &[Subcommand] = &[
    Subcommand("DELETE", 1..=1, &[Admin, Audit("FUNCTION DELETE")], Async(|it| Box::pin(delete(it)))),
    Subcommand("FLUSH", 0..=1, &[Admin, Audit("FUNCTION FLUSH")], Async(|it| Box::pin(flush(it)))),
    Subcommand("KILL", 0..=0, &[Admin], Now(|_| Err(NOT_BUSY))),
    Subcommand("LIST", 0..=MANY, &[], Async(|it| Box::pin(list(it)))),
    Subcommand("LOAD", 1..=MANY, &[Admin, Audit("FUNCTION LOAD")], Async(|it| Box::pin(load(it)))),
    Subcommand("STATS", 0..=0, &[], Async(|it| Box::pin(stats(it)))),
];

pub(super) fn other_subcommand(it: Invocation<'_>) -> HandlerResult {
    if is_word(&it.args[0], "DUMP") || is_word(&it.args[0], "RESTORE") {
        return Err("libraries are copied by FUNCTION LIST WITHCODE and FUNCTION LOAD".into());
    }
    help(it)
}

async fn delete(it: Invocation<'_>) -> HandlerResult {
    let name = String::from_utf8_lossy(&it.args[0]);
    edit(&it.session.port, Output::Done, |all| {
        all.by_name.remove(&*name).map(drop).ok_or_else(|| "Library not found".into())
    })
    .await
}

async fn flush(it: Invocation<'_>) -> HandlerResult {
    if !it.args.iter().all(|arg| is_word(arg, "SYNC") || is_word(arg, "ASYNC")) {
        return Err("FUNCTION FLUSH only supports SYNC|ASYNC option".into());
    }
    let clear = |all: &mut Libraries| {
        all.by_name.clear();
        Ok(())
    };
    edit(&it.session.port, Output::Done, clear).await
}

async fn stats(it: Invocation<'_>) -> HandlerResult {
    it.session.port.sync_libraries().await?;
    let all = &it.session.port.node.libraries().by_name;
    let functions: usize = all.values().map(|library| library.functions.len()).sum();
    let lua = map([("libraries_count", count(all.len())), ("functions_count", count(functions))]);
    Ok(map([("running_script", Output::Nil), ("engines", map([("LUA", lua)]))]))
}

async fn load(it: Invocation<'_>) -> HandlerResult {
    let (code, options) = it.args.split_last().expect("its arity requires one");
    if let Some(other) = options.iter().find(|option| !is_word(option, "REPLACE")) {
        return Err(format!("Unknown option given: {}", echoed(other)).into());
    }
    let (port, replaces) = (&it.session.port, !options.is_empty());
    let (name, library) = port.node.read_library(code.clone()).await?;
    let add = |all: &mut Libraries| {
        if all.by_name.remove(&name).is_some() && !replaces {
            return Err(format!("Library '{name}' already exists").into());
        }
        if let Some((_, taken)) =
            library.functions.iter().find_map(|it| all.find(it.name.as_bytes()))
        {
            return Err(format!("Function {} already exists", taken.name).into());
        }
        all.by_name.insert(name.clone(), library.clone());
        Ok(())
    };
    edit(port, text(&name), add).await
}

async fn edit(
    port: &Port,
    answer: Output,
    edit: impl Fn(&mut Libraries) -> Result<(), Failure>,
) -> Result<Output, Failure> {
    match port.node.edit_libraries(edit, Instant::now() + limits::WRITE_TIMEOUT_DEFAULT).await {
        Ok(edited) => edited.map(|()| answer),
        Err(error) => Err(port.failure(&error, None, true)),
    }
}

async fn list(it: Invocation<'_>) -> HandlerResult {
    it.session.port.sync_libraries().await?;
    let all = it.session.port.node.libraries();
    let (mut options, mut pattern, mut with_code) = (it.args.iter(), &b"*"[..], false);
    while let Some(option) = options.next() {
        match option.to_ascii_uppercase().as_slice() {
            b"WITHCODE" => with_code = true,
            b"LIBRARYNAME" => {
                pattern = options.next().ok_or("library name argument was not given")?
            }
            _ => return Err(format!("Unknown argument {}", echoed(option)).into()),
        }
    }
    let function = |it: &Function| {
        map([
            ("name", text(&it.name)),
            (
                "description",
                if it.description.is_empty() { Output::Nil } else { text(&it.description) },
            ),
            ("flags", Output::Set(it.flags.iter().map(|flag| text(flag)).collect())),
        ])
    };
    let named = all.by_name.iter().filter(|(name, _)| matches(pattern, name.as_bytes()));
    let libraries = named.map(|(name, library)| {
        let functions = Output::List(library.functions.iter().map(function).collect());
        let fields =
            [("library_name", text(name)), ("engine", text("LUA")), ("functions", functions)];
        let code =
            with_code.then(|| ("library_code", Output::Bytes(library.code.clone().into_bytes())));
        Output::Map(fields.into_iter().chain(code).map(|(name, it)| (text(name), it)).collect())
    });
    Ok(Output::List(libraries.collect()))
}
