//! Loads a library as Redis does, where the code outside its functions sees no global but a small `redis`.

use mlua::chunk::ChunkMode;
use mlua::{Function, Lua, LuaOptions, StdLib};
use steadfast_state::commands::{REDIS_VERSION, REDIS_VERSION_NUMBER};
use steadfast_state::failure::Failure;

use crate::{COMPILING_BYTES_MAX, SCRIPT_NAME, error_message};

/// Takes a compiled library and the version of Redis, and runs the library.
const LOAD: &str = r#"
local chunk, version, version_number = ...
local function closed(members)
    return setmetatable({}, {
        __index = function(_, name)
            local why = "Script attempted to access nonexistent global variable '" .. tostring(name) .. "'"
            return members[name] or error(why, 2)
        end,
        __newindex = function() error("Attempt to modify a readonly table", 2) end,
    })
end
local named = { function_name = true, callback = true, description = true, flags = true }
local function register(...)
    local count, first = select('#', ...), ...
    if count ~= (type(first) == "table" and 1 or 2) then
        error("wrong number of arguments to redis.register_function", 2)
    end
    for name in pairs(count == 1 and first or {}) do
        if not named[name] then
            error("unknown argument given to redis.register_function", 2)
        end
    end
end
local redis = closed({
    register_function = register, log = function() end,
    LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
    REDIS_VERSION = version, REDIS_VERSION_NUM = version_number,
})
setfenv(chunk, closed({ redis = redis }))()
"#;

pub(super) fn check_syntax(body: &[u8]) -> Result<(), Failure> {
    compile(body).map(drop)
}

/// Runs code that is known to end, because it has run under the time limit of a script.
pub(super) fn load(body: &[u8]) -> Result<(), Failure> {
    let (lua, chunk) = compile(body)?;
    let loaded = lua.load(LOAD).call::<()>((chunk, REDIS_VERSION, REDIS_VERSION_NUMBER));
    // The further lines are a traceback.
    loaded.map_err(|error| error_message(&error).lines().next().unwrap_or_default().to_owned().into())
}

fn compile(body: &[u8]) -> Result<(Lua, Function), Failure> {
    let compiled = Lua::new_with(StdLib::STRING, LuaOptions::default()).and_then(|lua| {
        lua.set_memory_limit(COMPILING_BYTES_MAX)?;
        let chunk = lua.load(body).set_name(SCRIPT_NAME).set_mode(ChunkMode::Text).into_function()?;
        Ok((lua, chunk))
    });
    compiled.map_err(|error| format!("Error compiling function: {}", error_message(&error)).into())
}
