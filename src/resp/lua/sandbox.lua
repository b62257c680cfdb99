-- Builds the globals of all scripts. `host` has the functions that are written in Rust.
local host = ...
local caught, is_aborted, read_only = host.caught, host.is_aborted, host.read_only

local error, pcall, xpcall, select, type = error, pcall, xpcall, select, type
local floor = math.floor
local resume = coroutine.resume

local refuses_unknown = read_only({
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
})

local function strict(content)
  return read_only(setmetatable(content, refuses_unknown))
end

-- An abort passes through everything that catches errors.
local function checked(ok, ...)
  if ok then
    return ok, ...
  end
  return ok, caught((...))
end

string.find, string.match, string.gsub = host.find, host.match, host.gsub
string.dump = nil

function string.gmatch(text, pattern)
  local from = 0
  local function advance(next, ...)
    if next then
      from = next
      return ...
    end
  end
  return function()
    return advance(host.next_match(text, pattern, from))
  end
end

string.gfind = string.gmatch
read_only(getmetatable(""))

-- The original puts a position in front of an error, which would hide a lack of memory.
local function unwrapped(ok, ...)
  if not ok then
    error((...), 0)
  end
  return ...
end

function coroutine.wrap(body)
  local thread = coroutine.create(body)
  return function(...)
    return unwrapped(checked(resume(thread, ...)))
  end
end

function coroutine.resume(...)
  return checked(resume(...))
end

-- The generator of C is shared by the whole process.
math.randomseed = host.randomseed

function math.random(low, high)
  if not low then
    return host.random()
  elseif not high then
    low, high = 1, low
  end
  low, high = floor(low), floor(high)
  if low > high then
    error("bad argument to 'random' (interval is empty)", 2)
  end
  return floor(host.random() * (high - low + 1)) + low
end

local redis = host.redis
redis.LOG_DEBUG, redis.LOG_VERBOSE, redis.LOG_NOTICE, redis.LOG_WARNING = 0, 1, 2, 3
redis.REPL_NONE, redis.REPL_AOF, redis.REPL_REPLICA, redis.REPL_SLAVE, redis.REPL_ALL = 0, 1, 2, 2, 3

function redis.status_reply(...)
  if select("#", ...) ~= 1 or type((...)) ~= "string" then
    return { err = "ERR wrong number or type of arguments" }
  end
  return { ok = (...) }
end

function redis.error_reply(...)
  local reply = redis.status_reply(...)
  if reply.err then
    return reply
  end
  -- A single word has no code.
  local text = reply.ok:gsub("^%-", ""):gsub("[\r\n]+$", "")
  return { err = text:find(" ", 1, true) and text or "ERR " .. text }
end

function redis.replicate_commands()
  return true
end

function redis.set_repl(targets)
  if targets ~= redis.REPL_ALL then
    error("Invalid replication flags: every write is logged and replicated, so only REPL_ALL is accepted", 2)
  end
end

-- As in Redis without a debugger.
function redis.breakpoint()
  return false
end

function redis.debug() end

local globals = {
  _VERSION = _VERSION,
  assert = assert,
  error = error,
  gcinfo = gcinfo,
  getmetatable = getmetatable,
  ipairs = ipairs,
  next = next,
  pairs = pairs,
  rawequal = rawequal,
  rawget = rawget,
  rawset = rawset,
  select = select,
  setmetatable = setmetatable,
  tonumber = tonumber,
  tostring = tostring,
  type = type,
  unpack = unpack,
  bit = read_only(host.bit),
  cjson = read_only(host.cjson),
  cmsgpack = read_only(host.cmsgpack),
  coroutine = read_only(coroutine),
  math = read_only(math),
  os = read_only({ clock = host.clock }),
  redis = read_only(redis),
  string = read_only(string),
  struct = read_only(host.struct),
  table = read_only(table),
}
globals.server = globals.redis

function globals.pcall(...)
  return checked(pcall(...))
end

function globals.xpcall(body, handler)
  -- After an abort, a handler would run without a time limit.
  return checked(xpcall(body, function(problem)
    return is_aborted() or handler(caught(problem))
  end))
end

function globals.collectgarbage(option, ...)
  if option ~= "count" then
    host.note_collector()
  end
  return collectgarbage(option, ...)
end

globals._G = globals
strict(globals)

-- While a library is loaded, it can only register functions.
local registrar = { register_function = host.register_function }
for name, value in pairs(redis) do
  if name == "log" or name:find("^LOG_") or name:find("_VERSION") then
    registrar[name] = value
  end
end
registrar = strict(registrar)
local while_loading = strict({ redis = registrar, server = registrar })

local function note_line(problem)
  host.note_line()
  return problem
end

local function load_library(chunk)
  local meta = { __index = while_loading }
  local ok, problem = xpcall(setfenv(chunk, read_only(setmetatable({}, meta))), note_line)
  meta.__index = globals
  return ok, problem
end

return globals, load_library, note_line
