-- Runs once for each interpreter, before the globals become read-only. It adds the `redis` table, and
-- replaces the functions in which Luau differs from Lua 5.1. It is written in Luau.

local natives = ...
local normalize = natives.normalize

local error, rawget, select, type, unpack = error, rawget, select, type, unpack
local raw_collect, raw_tostring, raw_xpcall = collectgarbage, tostring, xpcall
local raw_concat, raw_sort, raw_resume = table.concat, table.sort, coroutine.resume
local raw_format, raw_find, raw_gmatch, raw_match = string.format, string.find, string.gmatch, string.match

-- The state of the running script. `invoke` takes one of the requests below; see calls.rs.
local invoke, keys, argv, registry, object_ids, object_count
local CALL, CHECK_PERMISSION, RUNS_LONG = 0, 1, 4

-- Numbers as text ---------------------------------------------------------------------------------------

-- Returns whether Luau would convert the value to a string differently from Lua 5.1.
local function is_inexact(value)
    return type(value) == "number" and not (value % 1 == 0 and value < 1e14 and value > -1e14)
end

-- Converts those numbers to strings, and returns any other value unchanged. It repeats the condition
-- because it is called for the operands of every `..`.
local function operand(value)
    if type(value) == "number" and not (value % 1 == 0 and value < 1e14 and value > -1e14) then
        return raw_format("%.14g", value)
    end
    return value
end

local function to_string(...)
    local value = ...
    local kind = type(value)
    if kind == "string" then
        return value
    elseif kind == "number" then
        return raw_tostring(operand(value))
    elseif kind == "userdata" then
        return "userdata: (nil)" -- The only such value is `cjson.null`.
    end
    local text = raw_tostring(...)
    if kind == "nil" or kind == "boolean" or not raw_find(text, "^" .. kind .. ": 0x%x+$") then
        return text
    end
    -- Objects are numbered, because addresses would reveal the memory layout and differ between runs.
    object_ids = object_ids or setmetatable({}, { __mode = "k" })
    if not object_ids[value] then
        object_count = (object_count or 0) + 1
        object_ids[value] = object_count
    end
    return raw_format("%s: 0x%08x", kind, object_ids[value])
end
_G.tostring = to_string

function table.concat(list, separator, first, last)
    if type(list) == "table" then
        local copy
        for index = tonumber(first) or 1, tonumber(last) or #list do
            local value = rawget(list, index)
            if value == nil then
                break
            elseif type(value) == "number" and is_inexact(value) then
                copy = copy or natives.clone(list)
                rawset(copy, index, operand(value))
            end
        end
        list = copy or list
    end
    return raw_concat(list, operand(separator), first, last)
end

local function format_inexact(template, ...)
    local values, index = { ... }, 0
    for conversion in raw_gmatch(template, "%%[-+ #%d.]*(.)") do
        if conversion ~= "%" then
            index += 1
            if conversion == "s" or conversion == "q" then
                values[index] = operand(values[index])
            end
        end
    end
    return raw_format(template, unpack(values, 1, select("#", ...)))
end

function string.format(template, ...)
    for index = 1, select("#", ...) do
        local value = select(index, ...)
        if type(value) == "number" and is_inexact(value) and type(template) == "string" then
            return format_inexact(template, ...)
        end
    end
    return raw_format(template, ...)
end

-- Work that Luau does not interrupt ----------------------------------------------------------------------

-- One search can compare each byte of the text with each byte of the pattern without an interrupt.
local LARGE_SEARCH_WORK = 2 ^ 24

local raw_gsub = string.gsub

local function without_needless_escape(character)
    return if raw_find(character, "[%d%%]") then nil else character
end

-- In a replacement, Lua 5.1 allows `%` before any character, and Luau only before a digit or `%`.
local function gsub(text, pattern, replacement, count)
    if type(replacement) == "string" and raw_find(replacement, "%%[^%d%%]") then
        replacement = raw_gsub(replacement, "%%(.)", without_needless_escape)
    end
    return raw_gsub(text, pattern, replacement, count)
end

for name, search in { find = raw_find, gmatch = raw_gmatch, gsub = gsub, match = raw_match } do
    local takes_start = name == "find" or name == "match"
    string[name] = function(text, pattern, third, fourth)
        if type(text) ~= "string" or type(pattern) ~= "string" then
            text, pattern = operand(text), operand(pattern)
        elseif #text * #pattern > LARGE_SEARCH_WORK then
            natives.admit_search(#text * #pattern)
        end
        if type(third) == "number" then
            -- Lua 5.1 moves a start beyond the text to its end, where Luau finds nothing.
            local is_beyond = takes_start and type(text) == "string" and third > #text
            third = if is_beyond then #text + 1 else operand(third)
        end
        return search(text, pattern, third, fourth)
    end
end

local function is_less(left, right)
    return left < right
end

function table.sort(list, compare)
    -- Comparisons are interrupted only if a Lua function makes them.
    if compare == nil and type(list) == "table" and #list > 64 then
        compare = is_less
    end
    raw_sort(list, compare)
end

-- Errors -------------------------------------------------------------------------------------------------

local function checked(ok, ...)
    if ok then
        return true, ...
    end
    -- An error handler is not called reliably when memory has run out.
    return false, normalize((...))
end

-- Redis's `pcall` returns the text of an error table.
local function normalize_to_text(problem)
    problem = normalize(problem)
    local text = type(problem) == "table" and rawget(problem, "err")
    return if type(text) == "string" then text else problem
end

function _G.pcall(body, ...)
    return checked(raw_xpcall(body, normalize_to_text, ...))
end

function _G.xpcall(body, handler)
    return checked(raw_xpcall(body, function(problem)
        return handler(normalize(problem))
    end))
end

function coroutine.resume(...)
    return checked(raw_resume(...))
end

-- Describes an error that the script has not caught.
local function report(problem)
    problem = normalize(problem)
    if type(problem) == "table" then
        return { err = rawget(problem, "err"), line = natives.line() }
    end
    return { err = "ERR " .. to_string(problem), line = natives.line() }
end

-- The `redis` table --------------------------------------------------------------------------------------

local redis = {
    LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
    REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
    REDIS_VERSION = "7.4.0", REDIS_VERSION_NUM = 0x070400,
}

local function fail(message)
    error({ err = "ERR " .. message })
end

-- A name and a key that are longer than this are not copied before the memory limit is checked.
local COPIED_BYTES_LIMIT = 4096

local function command_function(raises)
    return function(...)
        local name, key = ...
        local value, is_status
        if type(name) == "string" and type(key) == "string" and #name + #key <= COPIED_BYTES_LIMIT then
            value, is_status = invoke(CALL, ...)
        else
            value, is_status = invoke(CALL, nil, nil, ...)
        end
        if is_status == nil then
            return value
        elseif is_status then
            return { ok = value or "OK" }
        elseif raises then
            error({ err = value })
        end
        return { err = value }
    end
end
redis.call, redis.pcall = command_function(true), command_function(false)

function redis.acl_check_cmd(...)
    local value, is_status = invoke(CHECK_PERMISSION, nil, nil, ...)
    if is_status == false then
        error({ err = value })
    end
    return value
end

function redis.setresp(...)
    if select("#", ...) ~= 1 then
        fail("redis.setresp() requires one argument.")
    end
    local version = math.floor(tonumber((...)) or 0)
    if version ~= 2 and version ~= 3 then
        fail("RESP version must be 2 or 3.")
    end
    invoke(version)
end

function redis.status_reply(...)
    if select("#", ...) ~= 1 or type((...)) ~= "string" then
        return { err = "ERR wrong number or type of arguments" }
    end
    return { ok = ... }
end

function redis.error_reply(...)
    if select("#", ...) ~= 1 or type((...)) ~= "string" then
        return { err = "ERR wrong number or type of arguments" }
    end
    -- The first of several words is the error code.
    local text = raw_match(..., "^%-?(.-)[\r\n]*$")
    return { err = if raw_find(text, " ", 1, true) then text else "ERR " .. text }
end

local function is_text(value)
    return type(value) == "string" or type(value) == "number"
end

function redis.sha1hex(...)
    if select("#", ...) ~= 1 then
        fail("wrong number of arguments")
    end
    return natives.sha1_hex(if is_text(...) then to_string(...) else "")
end

function redis.log(level, ...)
    if select("#", ...) == 0 then
        fail("redis.log() requires two arguments or more.")
    end
    level = tonumber(level) or fail("First argument must be a number (log level).")
    if not (level > -1 and level < 4) then
        fail("Invalid debug level.")
    end
    local words = {}
    for _, word in { ... } do
        if is_text(word) then
            table.insert(words, operand(word))
        end
    end
    natives.log(math.floor(math.abs(level)), raw_concat(words, " "))
end

-- The effects of a script always replicate, so these two functions change nothing.
function redis.replicate_commands()
    return true
end

function redis.set_repl(...)
    if select("#", ...) ~= 1 then
        fail("redis.set_repl() requires one argument.")
    end
    local flags = tonumber((...)) or 0
    if not (flags > -1 and flags < 4) then
        fail("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")
    end
end

-- There is no debugger, and Redis ignores these two functions outside of it.
function redis.breakpoint()
    return false
end

function redis.debug() end

-- Registering functions ----------------------------------------------------------------------------------

-- The bits of `Function::flags` in protocols/libraries/catalog.rs.
local FLAGS = { ["no-writes"] = 1, ["allow-oom"] = 2, ["allow-stale"] = 4, ["no-cluster"] = 8, ["allow-cross-slot-keys"] = 16 }

local function flags_of(names)
    if type(names) ~= "table" then
        fail("flags argument to redis.register_function must be a table representing function flags")
    end
    local flags = 0
    for _, name in ipairs(names) do
        local flag = type(name) == "string" and FLAGS[string.lower(name)] or fail("unknown flag given")
        if flags % (2 * flag) < flag then
            flags += flag
        end
    end
    return flags
end

local function named_arguments(arguments)
    if type(arguments) ~= "table" then
        fail("calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments).")
    end
    local entry = { flags = 0 }
    for key, value in pairs(arguments) do
        key = if type(key) == "string" then string.lower(key) else nil
        if key == "function_name" or key == "description" then
            if not is_text(value) then
                fail(key .. " argument given to redis.register_function must be a string")
            end
            entry[if key == "description" then key else "name"] = to_string(value)
        elseif key == "callback" then
            if type(value) ~= "function" then
                fail("callback argument given to redis.register_function must be a function")
            end
            entry.callback = value
        elseif key == "flags" then
            entry.flags = flags_of(value)
        else
            fail("unknown argument given to redis.register_function")
        end
    end
    if not entry.name then
        fail("redis.register_function must get a function name argument")
    elseif not entry.callback then
        fail("redis.register_function must get a callback argument")
    end
    return entry
end

local function positional_arguments(name, callback)
    if not is_text(name) then
        fail("first argument to redis.register_function must be a string")
    elseif type(callback) ~= "function" then
        fail("second argument to redis.register_function must be a function")
    end
    return { name = to_string(name), callback = callback, flags = 0 }
end

-- The registry lists the functions in order, and has each callback under its name in lower case.
function redis.register_function(...)
    local count = select("#", ...)
    if not registry then
        fail("redis.register_function can only be called on FUNCTION LOAD command")
    elseif count < 1 or count > 2 then
        fail("wrong number of arguments to redis.register_function")
    end
    local entry = if count == 1 then named_arguments(...) else positional_arguments(...)
    local name = string.lower(entry.name)
    if not raw_find(name, "^[%w_]+$") then
        fail("Library names can only contain letters, numbers, or underscores(_) and must be at least one character long")
    elseif registry[name] then
        fail("Function already exists in the library")
    end
    registry[name] = entry.callback
    table.insert(registry, entry)
end

-- The remaining globals ----------------------------------------------------------------------------------

_G.redis, _G.server, _G._VERSION = redis, redis, "Lua 5.1"
_G.os = { clock = natives.clock }
math.mod, string.gfind = math.fmod, string.gmatch

-- The settings of the collector would outlast the script, so they are ignored.
function _G.collectgarbage(option)
    if option == "count" then
        return raw_collect("count")
    elseif option == nil or option == "collect" then
        raw_collect("collect")
    end
    return if option == "step" then true else 0
end

-- Translated scripts call these two functions; see syntax/mod.rs.
_G.__operand = operand

function _G.__arg(...)
    return { n = select("#", ...), ... }
end

setmetatable(_G, {
    __index = function(_, name)
        -- `KEYS` and `ARGV` are parameters of a translated script, so this serves only `_G.KEYS`.
        if name == "KEYS" or name == "ARGV" then
            return if name == "KEYS" then keys else argv
        end
        error("Script attempted to access nonexistent global variable '" .. to_string(name) .. "'", 2)
    end,
})

-- The entry points; see sandbox.rs -----------------------------------------------------------------------

local function run(script, script_keys, script_argv, script_invoke, library_registry)
    invoke, keys, argv, registry = script_invoke, script_keys, script_argv, library_registry
    local ok, result = raw_xpcall(script, report, script_keys, script_argv)
    invoke, keys, argv, registry, object_ids, object_count = nil, nil, nil, nil, nil, nil
    return ok, result
end

local function notify_host()
    invoke(RUNS_LONG)
end

return run, notify_host
