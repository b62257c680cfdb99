-- Builds the globals of all scripts. `host` has the functions that are written in Rust.
local host = ...
local caught, is_aborted, tick = host.caught, host.is_aborted, host.tick
local error, pcall, xpcall, select, type, unpack = error, pcall, xpcall, select, type, unpack
local rawset, setmetatable, collectgarbage = rawset, setmetatable, collectgarbage
local floor, rep = math.floor, string.rep
local insert, remove, sort = table.insert, table.remove, table.sort
local create, resume = coroutine.create, coroutine.resume

-- Shared tables are empty proxies.
local READ_ONLY = "Attempt to modify a readonly table"
local is_proxy = {}

local function refuse()
  error(READ_ONLY, 2)
end

local hidden = setmetatable({}, { __newindex = refuse, __metatable = false })
is_proxy[hidden] = true

local function read_only(content)
  local meta = { __index = content, __newindex = refuse, __metatable = hidden }
  local proxy = setmetatable({}, meta)
  is_proxy[proxy] = true
  return proxy, meta
end

local function strict(content)
  return setmetatable(content, {
    __index = function(_, name)
      error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end,
  })
end

-- For the functions that ignore metamethods.
local function unless_proxy(change)
  return function(target, ...)
    if is_proxy[target] then
      error(READ_ONLY, 2)
    end
    return change(target, ...)
  end
end

-- An abort passes through everything that catches errors.
local function checked(ok, ...)
  if ok then
    return ok, ...
  end
  return ok, caught((...))
end

-- The time limit cannot interrupt a loop in C, so each is bounded here. A sparse table can have a length of billions.
local MOVES_MAX = 2 ^ 24

local function check_moves(list, at)
  if at and type(list) == "table" and not (#list - at < MOVES_MAX and at < 2 ^ 31) then
    error("position out of bounds", 3)
  end
  tick()
end

function table.insert(list, ...)
  if is_proxy[list] then
    error(READ_ONLY, 2)
  elseif select("#", ...) == 2 then
    check_moves(list, tonumber((...)))
  end
  return insert(list, ...)
end

function table.remove(list, at)
  if at then
    check_moves(list, tonumber(at))
  end
  return remove(list, at)
end

local function until_result(visit, step, list, key)
  for name, value in step, list, key do
    local result = visit(name, value)
    if result ~= nil then
      return result
    end
  end
end

function table.foreach(list, visit)
  return until_result(visit, next, list)
end

function table.foreachi(list, visit)
  local len = #list
  return until_result(visit, function(_, at)
    if at < len then
      return at + 1, rawget(list, at + 1)
    end
  end, list, 0)
end

local function ascending(one, other)
  return one < other
end

function table.sort(list, is_before)
  -- A comparison in C would never check the time.
  if is_before == nil then
    return sort(list, ascending)
  end
  return sort(list, function(one, other)
    return is_before(one, other)
  end)
end

function string.rep(text, count)
  tick()
  return text == "" and text or rep(text, count)
end

string.find, string.match, string.gsub = host.find, host.match, host.gsub
string.dump, string.gfind = nil, nil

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

getmetatable("").__metatable = hidden

-- Each coroutine counts its instructions from zero.
function coroutine.create(body)
  tick()
  return create(body)
end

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
  rawset = unless_proxy(rawset),
  select = select,
  setmetatable = unless_proxy(setmetatable),
  tonumber = tonumber,
  tostring = tostring,
  type = type,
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

function globals.unpack(list, first, last)
  -- Its own check of the range overflows.
  if first or last then
    local from, to = tonumber(first) or 1, tonumber(last) or #list
    if from > to then
      return
    elseif not (to - from < 8000 and from > -2 ^ 30 and to < 2 ^ 30) then
      error("too many results to unpack", 2)
    end
  end
  return unpack(list, first, last)
end

function globals.collectgarbage(option)
  -- The other options would outlast the script.
  if option ~= nil and option ~= "collect" and option ~= "count" and option ~= "step" then
    error("bad argument #1 to 'collectgarbage' (only collect, count and step are allowed)", 2)
  end
  tick()
  return collectgarbage(option)
end

local environment, meta = read_only(strict(globals))
globals._G = environment

-- While a library is loaded, it can only register functions.
local registrar = { register_function = host.register_function }
for name, value in pairs(redis) do
  if name == "log" or name:find("^LOG_") or name:find("_VERSION") then
    registrar[name] = value
  end
end
registrar = read_only(strict(registrar))
local while_loading = strict({ redis = registrar, server = registrar })

local function note_line(problem)
  host.note_line()
  return problem
end

local function load_library(chunk)
  meta.__index = while_loading
  local ok, problem = xpcall(chunk, note_line)
  meta.__index = globals
  return ok, problem
end

local function run_script(chunk, keys, arguments)
  globals.KEYS, globals.ARGV = keys, arguments
  local ok, result = xpcall(chunk, note_line)
  globals.KEYS, globals.ARGV = nil, nil
  return ok, result
end

local function run_function(callback, keys, arguments)
  return xpcall(function()
    return callback(keys, arguments)
  end, note_line)
end

return environment, load_library, run_script, run_function
