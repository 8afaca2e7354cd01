//! `FUNCTION`: the libraries of the whole cluster.

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_state::commands::args::echoed;
use steadfast_state::commands::pattern::matches;
use steadfast_state::commands::{Failure, FailureKind};
use steadfast_state::entry::call::Output;
use steadfast_state::entry::library::{Function, Libraries};
use tokio::time::Instant;

use super::port::Port;
use super::reply::{count, map, text};

/// Answers `FUNCTION`.
pub(super) async fn answer(port: &Port, what: &[u8], words: &[Bytes]) -> Result<Output, Failure> {
    let is = |word: &Bytes, name: &str| word.eq_ignore_ascii_case(name.as_bytes());
    if (what.eq_ignore_ascii_case(b"LIST") || what.eq_ignore_ascii_case(b"STATS"))
        && let Err(error) =
            port.node.sync_libraries(Instant::now() + limits::READ_TIMEOUT_DEFAULT).await
    {
        return Err(port.failure(&error, None, false));
    }
    match (what.to_ascii_uppercase().as_slice(), words) {
        (b"LOAD", [options @ .., code]) => match options.iter().find(|it| !is(it, "REPLACE")) {
            Some(other) => Err(format!("Unknown option given: {}", echoed(other)).into()),
            None => load(port, code, !options.is_empty()).await,
        },
        (b"DELETE", [name]) => {
            let name = String::from_utf8_lossy(name);
            edit(port, Output::Done, |all| {
                Ok(all.by_name.remove(&*name).map(drop).ok_or("Library not found")?)
            })
            .await
        }
        (b"FLUSH", [] | [_]) if words.iter().all(|it| is(it, "SYNC") || is(it, "ASYNC")) => {
            edit(port, Output::Done, |all| {
                all.by_name.clear();
                Ok(())
            })
            .await
        }
        (b"FLUSH", [_]) => Err("FUNCTION FLUSH only supports SYNC|ASYNC option".into()),
        (b"LIST", options) => list(&port.node.libraries(), options),
        (b"STATS", []) => {
            let all = &port.node.libraries().by_name;
            let functions: usize = all.values().map(|library| library.functions.len()).sum();
            let lua =
                map([("libraries_count", count(all.len())), ("functions_count", count(functions))]);
            Ok(map([("running_script", Output::Nil), ("engines", map([("LUA", lua)]))]))
        }
        // Scripts have a short time limit.
        (b"KILL", []) => Err(Failure::custom("NOTBUSY No scripts in execution right now.")),
        (b"DUMP" | b"RESTORE", _) => {
            Err("libraries are copied by FUNCTION LIST WITHCODE and FUNCTION LOAD".into())
        }
        _ => Err(Failure::new(
            FailureKind::UnknownSubcommand,
            "unknown subcommand or wrong number of arguments for 'FUNCTION'",
        )),
    }
}

async fn load(port: &Port, code: &Bytes, replaces: bool) -> Result<Output, Failure> {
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

fn list(all: &Libraries, options: &[Bytes]) -> Result<Output, Failure> {
    let (mut options, mut pattern, mut with_code) = (options.iter(), &b"*"[..], false);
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
