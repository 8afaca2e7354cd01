-- What scripts find besides the language: the world that Redis gives them. Each run has one of its own, so that no
-- script leaves anything to the next one: what it sees are empty tables in front of ours.

local native = ...
local base_error, base_pcall, base_xpcall, base_next = error, pcall, xpcall, next
local getmetatable, setmetatable, setfenv, type = getmetatable, setmetatable, setfenv, type
local base_resume, base_wrap, base_create = coroutine.resume, coroutine.wrap, coroutine.create
local base_rep, concat = string.rep, table.concat
local text, is_fatal, load_text = native.text, native.is_fatal, native.load

-- No script catches the error of a limit.
local function caught(ok, why, ...)
    if ok then
        return true, why, ...
    end
    if is_fatal(why) then
        base_error(why, 0)
    end
    return false, text(why)
end

local function resumed(ok, why, ...)
    if not ok and is_fatal(why) then
        base_error(why, 0)
    end
    return ok, why, ...
end

string.dump = nil
function string.rep(s, n)
    -- Next to nothing, a billion times.
    return s == "" and "" or base_rep(s, n)
end
getmetatable("").__metatable = false

-- Lua's own pattern functions run only where they are known to end: see pattern.rs.
local base_find, base_match, base_gmatch, base_gsub = string.find, string.match, string.gmatch, string.gsub
local find, match, try_gmatch, try_gsub = native.find, native.match, native.try_gmatch, native.try_gsub

-- By pattern: the length below which a text is short.
local SHORT_LENS_MAX, SHORT_PATTERN_BYTES_MAX = 256, native.SHORT_PATTERN_BYTES_MAX
local short_lens, short_lens_count = {}, 0

local function add_short_len(p)
    if type(p) ~= "string" or SHORT_PATTERN_BYTES_MAX < #p then
        return 0
    end
    if short_lens_count == SHORT_LENS_MAX then
        short_lens, short_lens_count = {}, 0
    end
    short_lens_count = short_lens_count + 1
    short_lens[p] = native.short_len(p)
    return short_lens[p]
end

function string.find(s, p, from, is_plain)
    if type(s) == "string" and #s < (short_lens[p] or add_short_len(p)) then
        return base_find(s, p, from, is_plain)
    end
    return find(s, p, from, is_plain)
end

function string.match(s, p, from)
    if type(s) == "string" and #s < (short_lens[p] or add_short_len(p)) then
        return base_match(s, p, from)
    end
    return match(s, p, from)
end

function string.gmatch(s, p)
    if type(s) == "string" and #s < (short_lens[p] or add_short_len(p)) or try_gmatch(s, p) then
        return base_gmatch(s, p)
    end
    local next_match = base_gmatch(s, p)
    local function found(...)
        if ... == nil then
            next_match = function() end
        end
        return ...
    end
    return function() return found(next_match()) end
end
string.gfind = string.gmatch

-- Each gsub that waits for its function holds 8 KiB of the thread's stack.
local GSUB_DEPTH_MAX = 32
local gsub_depth = 0

function string.gsub(s, p, by, max)
    local kind = type(by)
    local by_len = kind == "string" and #by or 0
    if type(s) ~= "string" or (short_lens[p] or add_short_len(p)) <= #s * (1 + by_len / 8) then
        max = try_gsub(s, p, max, by_len)
    end
    if kind == "table" and getmetatable(by) ~= nil then
        -- Only Lua code is interrupted, and __index may be none.
        local values = by
        by = function(name) return values[name] end
    elseif kind ~= "function" then
        return base_gsub(s, p, by, max)
    end
    if gsub_depth == GSUB_DEPTH_MAX then
        base_error("C stack overflow", 0)
    end
    gsub_depth = gsub_depth + 1
    local ok, result, count = base_pcall(base_gsub, s, p, by, max)
    gsub_depth = gsub_depth - 1
    if not ok then
        base_error(result, 0)
    end
    return result, count
end

-- Lua's own table functions loop where no hook interrupts them. A table with holes can have a length of a billion.
local insert, remove, sort, foreach, foreachi = table.insert, table.remove, table.sort, table.foreach, table.foreachi
local getfenv, rawget, rawset, select, tonumber, OURS = getfenv, rawget, rawset, select, tonumber, _G
local QUICK_MOVES_MAX = 2 ^ 20

-- Returns the position from which Lua would move too many items at once, if it would.
local function far_position(list, at)
    at = type(list) == "table" and tonumber(at)
    if at and not (-2 ^ 31 <= at and at < 2 ^ 31) then
        base_error("bad argument #2 (position out of bounds)", 3)
    end
    return at and QUICK_MOVES_MAX < #list - at and math.modf(at)
end

function table.insert(...)
    local at = select("#", ...) == 3 and far_position(...)
    if not at then
        return insert(...)
    end
    local list, _, value = ...
    for place = #list, at, -1 do
        rawset(list, place + 1, rawget(list, place))
    end
    rawset(list, at, value)
end

function table.remove(list, at)
    local from = at and far_position(list, at)
    if not from or from < 1 then
        return remove(list, at)
    end
    local removed, last = rawget(list, from), #list
    for place = from, last - 1 do
        rawset(list, place, rawget(list, place + 1))
    end
    rawset(list, last, nil)
    return removed
end

-- A function that no script has written may run no Lua code.
local function interruptible(f)
    return type(f) == "function" and getfenv(f) == OURS and function(a, b) return f(a, b) end or f
end

local function is_less(a, b)
    return a < b
end

function table.sort(list, order)
    return sort(list, order == nil and is_less or interruptible(order))
end

function table.foreach(list, f)
    return foreach(list, interruptible(f))
end

function table.foreachi(list, f)
    return foreachi(list, interruptible(f))
end

math.random, math.randomseed = native.random, native.randomseed

local world = {
    _VERSION = _VERSION, assert = assert, error = error, getmetatable = getmetatable, ipairs = ipairs, next = next,
    pairs = pairs, rawequal = rawequal, rawget = rawget, rawset = rawset, select = select,
    setmetatable = setmetatable, tonumber = tonumber, tostring = tostring, type = type,
}

-- Lua's own unpack counts its results in an int. An optimising compiler drops its check for overflow, and it then
-- writes past the stack.
local INT_MAX = 2 ^ 31 - 1
function world.unpack(list, from, to)
    if type(list) == "table" then
        local first, last = tonumber(from) or 1, tonumber(to) or #list
        local are_ints = -INT_MAX - 1 <= first and first < INT_MAX and -INT_MAX - 1 <= last and last < INT_MAX
        if not are_ints or INT_MAX / 2 < last - first then
            base_error("too many results to unpack", 2)
        end
    end
    return unpack(list, from, to)
end

-- Lua's own pcall makes no room for the flag that it puts before the results: it gets one result.
local function packed(...)
    return { n = select("#", ...), ... }
end

local function packing(f, ...)
    return packed(f(...))
end

local function unpacked(ok, found, ...)
    if ok then
        return true, unpack(found, 1, found.n)
    end
    return false, found, ...
end

function world.pcall(f, ...)
    return unpacked(caught(base_pcall(packing, f, ...)))
end

function world.xpcall(f, handler)
    local function handle(why)
        return is_fatal(why) and why or handler(text(why))
    end
    return unpacked(resumed(base_xpcall(function() return packing(f) end, handle)))
end

function world.collectgarbage(what)
    return what == "count" and gcinfo() or 0
end
world.gcinfo = gcinfo

local run_in
function world.loadstring(code, name)
    local chunk, why = load_text(code, name or code)
    return chunk and setfenv(chunk, run_in), why
end

function world.load(next_part, name)
    local parts = {}
    for part in next_part do
        if part == "" then
            break
        end
        parts[#parts + 1] = part
    end
    return world.loadstring(concat(parts), name or "=(load)")
end

local redis = native.redis
redis.REPL_NONE, redis.REPL_AOF, redis.REPL_SLAVE, redis.REPL_REPLICA, redis.REPL_ALL = 0, 1, 2, 2, 3
redis.LOG_DEBUG, redis.LOG_VERBOSE, redis.LOG_NOTICE, redis.LOG_WARNING = 0, 1, 2, 3
-- What Redis has these for is always so here, or has no meaning.
function redis.replicate_commands() return true end
function redis.set_repl() end
function redis.breakpoint() return false end
function redis.debug() end

local function one_text(name, make)
    redis[name] = function(...)
        if select("#", ...) ~= 1 or type((...)) ~= "string" then
            return { err = "ERR wrong number or type of arguments" }
        end
        return make((...))
    end
end
one_text("status_reply", function(ok) return { ok = ok } end)
one_text("error_reply", function(err)
    err = err:gsub("^%-", "")
    return { err = err:find(" ", 1, true) and err or "ERR " .. err }
end)

-- Settings last for one run, so an instance of its own would gain a script nothing.
function native.cjson.new() return setmetatable({}, { __index = native.cjson, __metatable = false }) end

local function readonly()
    base_error("Attempt to modify a readonly table", 2)
end

local libraries = {}
for name, library in pairs({
    bit = native.bit, cjson = native.cjson, cmsgpack = native.cmsgpack, math = math, redis = redis, string = string,
    struct = native.struct, table = table, os = { clock = native.clock },
    -- Valkey's name.
    server = redis,
    coroutine = {
        create = base_create, running = coroutine.running, status = coroutine.status, yield = coroutine.yield,
        wrap = base_wrap, resume = function(...) return resumed(base_resume(...)) end,
    },
}) do
    libraries[name] = { __index = library, __newindex = readonly, __metatable = false }
end

-- A run gets its own table in front of a library when it first names it.
setmetatable(world, { __index = function(_, name)
    local library = libraries[name]
    if not library then
        base_error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end
    local own = setmetatable({}, library)
    rawset(run_in, name, own)
    return own
end })
local function assign(env, name, value)
    if not libraries[name] then
        base_error("Attempt to modify a readonly table", 2)
    end
    rawset(env, name, value)
end
local globals = { __index = world, __newindex = assign, __metatable = false }

-- Runs a script. Its globals are new, and so is all that it may change.
return function(chunk, keys, args, is_library)
    local env = { KEYS = keys, ARGV = args, _G = true, redis = setmetatable({}, libraries.redis) }
    env._G = env
    run_in, gsub_depth = setmetatable(env, globals), 0
    setfenv(chunk, env)
    if not is_library then
        return base_xpcall(function() return (chunk()) end, native.failed)
    end
    env.KEYS, env.ARGV = {}, {}
    local function end_load()
        rawset(env, "KEYS", keys)
        rawset(env, "ARGV", args)
        native.end_load()
    end
    return base_xpcall(function() return (chunk(end_load)) end, native.failed)
end
