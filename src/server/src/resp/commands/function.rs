//! `FUNCTION`: the libraries of the whole cluster.
//!
//! A cluster client sends each change to every master, so on its port a change that is already made succeeds.

use steadfast_state::commands::args::truncate_for_error;
use steadfast_state::commands::glob::glob_matches;
use steadfast_state::entry::call::RedisReply;
use steadfast_state::entry::library::{FunctionLibraries, FunctionLibrary, LibraryFunction};
use steadfast_state::failure::Failure;

use crate::resp::command::ConnectionCommandFlag::{Admin, Audit};
use crate::resp::command::ConnectionCommandHandler::Async;
use crate::resp::command::{
    ConnectionCommandContext, RedisSubcommandSpec, RespHandlerResult, UNLIMITED_ARGS, is_keyword,
};
use crate::resp::port::RedisPortState;
use crate::resp::reply::{count_reply, map_reply, request_error_reply, text_reply, too_many_args_error};

#[rustfmt::skip]
pub(super) const SUBCOMMANDS: &[RedisSubcommandSpec] = &[
    RedisSubcommandSpec("DELETE", 1..=1, &[Admin, Audit("FUNCTION DELETE")], Async(|it| Box::pin(function_delete(it)))),
    RedisSubcommandSpec("DUMP", 0..=0, &[], Async(|it| Box::pin(function_dump(it)))),
    RedisSubcommandSpec("FLUSH", 0..=1, &[Admin, Audit("FUNCTION FLUSH")], Async(|it| Box::pin(function_flush(it)))),
    RedisSubcommandSpec("KILL", 0..=0, &[Admin], Async(|it| Box::pin(super::script::script_kill(it)))),
    RedisSubcommandSpec("LIST", 0..=UNLIMITED_ARGS, &[], Async(|it| Box::pin(function_list(it)))),
    RedisSubcommandSpec("LOAD", 1..=UNLIMITED_ARGS, &[Admin, Audit("FUNCTION LOAD")], Async(|it| Box::pin(function_load(it)))),
    RedisSubcommandSpec("RESTORE", 1..=UNLIMITED_ARGS, &[Admin, Audit("FUNCTION RESTORE")], Async(|it| Box::pin(function_restore(it)))),
    RedisSubcommandSpec("STATS", 0..=0, &[], Async(|it| Box::pin(function_stats(it)))),
];

async fn function_dump(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    it.session.port.sync_cluster_map().await?;
    Ok(RedisReply::Bytes(it.session.port.node.settings().libraries().dump().into()))
}

/// Restores all libraries of a payload, or none.
async fn function_restore(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    if 2 < it.args.len() {
        return Err(too_many_args_error(it.command.name, &it.argv[1]));
    }
    let policy = it.args.get(1).map_or(&b"APPEND"[..], |policy| policy);
    let [flushes, appends, replaces] = ["FLUSH", "APPEND", "REPLACE"].map(|name| is_keyword(policy, name));
    if !(flushes || appends || replaces) {
        return Err("Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.".into());
    }
    let (port, mut restored) = (&it.session.port, FunctionLibraries::default());
    for code in FunctionLibraries::codes_in_dump(&it.args[0])? {
        let (name, library) = port.node.settings().parse_library(code.into()).await?;
        restored.add(&name, &library, false)?;
    }
    let restore = |all: &mut FunctionLibraries| {
        let taken = restored.by_name.iter().find(|&(name, library)| {
            appends && all.by_name.contains_key(name) && !is_repeated_load(port, all, name, library)
        });
        if let Some((name, _)) = taken {
            return Err(format!("Library {name} already exists").into());
        }
        // All at once, since a function may have moved from one library to another.
        all.by_name.retain(|name, _| !flushes && !restored.by_name.contains_key(name));
        restored.by_name.iter().try_for_each(|(name, library)| all.add(name, library, false))
    };
    edit_libraries(port, RedisReply::Done, restore).await
}

async fn function_delete(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let name = String::from_utf8_lossy(&it.args[0]);
    let may_be_repeated = it.session.port.is_for_cluster_clients;
    edit_libraries(&it.session.port, RedisReply::Done, |all| {
        if all.by_name.remove(&*name).is_some() || may_be_repeated { Ok(()) } else { Err("Library not found".into()) }
    })
    .await
}

async fn function_flush(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    if !it.args.iter().all(|arg| is_keyword(arg, "SYNC") || is_keyword(arg, "ASYNC")) {
        return Err("FUNCTION FLUSH only supports SYNC|ASYNC option".into());
    }
    let clear = |all: &mut FunctionLibraries| {
        all.by_name.clear();
        Ok(())
    };
    edit_libraries(&it.session.port, RedisReply::Done, clear).await
}

async fn function_stats(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    it.session.port.sync_cluster_map().await?;
    let all = &it.session.port.node.settings().libraries().by_name;
    let functions: usize = all.values().map(|library| library.functions.len()).sum();
    let lua = map_reply([("libraries_count", count_reply(all.len())), ("functions_count", count_reply(functions))]);
    Ok(map_reply([("running_script", RedisReply::Nil), ("engines", map_reply([("LUA", lua)]))]))
}

async fn function_load(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let (code, options) = it.args.split_last().expect("its arity requires one");
    if let Some(other) = options.iter().find(|option| !is_keyword(option, "REPLACE")) {
        return Err(format!("Unknown option given: {}", truncate_for_error(other)).into());
    }
    let (port, replaces) = (&it.session.port, !options.is_empty());
    let (name, library) = port.node.settings().parse_library(code.clone()).await?;
    let load = |all: &mut FunctionLibraries| {
        if is_repeated_load(port, all, &name, &library) { Ok(()) } else { all.add(&name, &library, replaces) }
    };
    edit_libraries(port, text_reply(&name), load).await
}

/// Whether a cluster client may have loaded this very library at another master.
fn is_repeated_load(port: &RedisPortState, all: &FunctionLibraries, name: &str, library: &FunctionLibrary) -> bool {
    port.is_for_cluster_clients && all.by_name.get(name).is_some_and(|loaded| loaded.code == library.code)
}

async fn edit_libraries(
    port: &RedisPortState,
    reply: RedisReply,
    edit: impl Fn(&mut FunctionLibraries) -> Result<(), Failure> + Send + Sync,
) -> Result<RedisReply, Failure> {
    match port.node.settings().edit_libraries(&edit, port.deadline()).await {
        Ok(edited) => edited.map(|()| reply),
        Err(error) => Err(request_error_reply(&error)),
    }
}

async fn function_list(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    it.session.port.sync_cluster_map().await?;
    let all = it.session.port.node.settings().libraries();
    let mut options = it.args.iter();
    let mut pattern = &b"*"[..];
    let mut with_code = false;
    while let Some(option) = options.next() {
        match option.to_ascii_uppercase().as_slice() {
            b"WITHCODE" => with_code = true,
            b"LIBRARYNAME" => pattern = options.next().ok_or("library name argument was not given")?,
            _ => return Err(format!("Unknown argument {}", truncate_for_error(option)).into()),
        }
    }
    let function = |it: &LibraryFunction| {
        map_reply([
            ("name", text_reply(&it.name)),
            ("description", if it.description.is_empty() { RedisReply::Nil } else { text_reply(&it.description) }),
            ("flags", RedisReply::Set(it.flags.iter().map(|flag| text_reply(flag)).collect())),
        ])
    };
    let named = all.by_name.iter().filter(|(name, _)| glob_matches(pattern, name.as_bytes()));
    let libraries = named.map(|(name, library)| {
        let functions = RedisReply::List(library.functions.iter().map(function).collect());
        let fields = [("library_name", text_reply(name)), ("engine", text_reply("LUA")), ("functions", functions)];
        let code = with_code.then(|| ("library_code", RedisReply::Bytes(library.code.clone().into_bytes())));
        RedisReply::Map(fields.into_iter().chain(code).map(|(name, it)| (text_reply(name), it)).collect())
    });
    Ok(RedisReply::List(libraries.collect()))
}
