-- Locks and counters. A lock is a key that holds the token ARGV[1].
local call, key, token, run = redis.call, KEYS[1], ARGV[1], {}
local NOT_OURS = { err = "ERR ERROR" }

local function is_ours(name) return call("get", name) == token end
local function is_free(name) return call("exists", name) == 0 end
local function hold(name) return call("psetex", name, ARGV[2], token) end

local function hold_all_if(holds)
  for n = 1, #KEYS do
    if not holds(KEYS[n]) then return 0 end
  end
  for n = 1, #KEYS do hold(KEYS[n]) end
  return #KEYS
end

function run.lock() return is_free(key) and hold(key) end
function run.lock_or_fail() return (is_free(key) or is_ours(key)) and hold(key) or NOT_OURS end
function run.lock_all() return hold_all_if(is_free) end
function run.renew_all() return hold_all_if(is_ours) end
function run.renew() return is_ours(key) and call("pexpire", key, ARGV[2]) or 0 end
function run.renew_seconds() return is_ours(key) and call("expire", key, ARGV[2]) or 0 end
function run.renew_or_lock() return run.lock() and 1 or run.renew() end
function run.unlock() return call("delifeq", key, token) end
function run.unlock_or_tell() return is_free(key) and -1 or run.unlock() end
function run.unlock_or_fail() return is_free(key) and { ok = "OK" } or is_ours(key) and run.unlock() or NOT_OURS end
function run.millis_left() return is_ours(key) and math.max(call("pttl", key), 0) or 0 end
function run.seconds_left() return is_ours(key) and call("ttl", key) or NOT_OURS end

function run.unlock_all()
  local freed = 0
  for n = 1, #KEYS do freed = freed + call("delifeq", KEYS[n], token) end
  return freed
end

function run.extend()
  local left = is_ours(key) and call("pttl", key) or -1
  return left < 0 and 0 or call("pexpire", key, ARGV[2] + (ARGV[3] == "0" and left or 0))
end

function run.add() return call("set", key, ARGV[1], "ex", ARGV[2], "nx") end
function run.count_if_present() return not is_free(key) and call("incrby", key, ARGV[1]) end

function run.count_in_window()
  local sum = call("incrby", key, ARGV[2])
  if sum == ARGV[2] + 0 then call("expire", key, ARGV[1]) end
  return sum
end

function run.consume()
  local sum = call("incrby", key, ARGV[1])
  call("expire", key, ARGV[2], "nx")
  return { sum, call("pttl", key) }
end

-- Two windows live for two spans each. When the first span of KEYS[2] is over, it becomes KEYS[1].
local function shift(span)
  local left = call("pttl", KEYS[2])
  if 0 < left and left < span then
    call("copy", KEYS[2], key, "replace")
    call("psetex", KEYS[2], left + span, 0)
  end
end

function run.windows()
  shift(ARGV[1] * 1000)
  return { call("get", key), call("pttl", key), call("get", KEYS[2]), call("pttl", KEYS[2]) }
end

function run.slide()
  local room, span = ARGV[1] - ARGV[3], ARGV[2] * 1000
  if room < 0 then return false end
  shift(span)
  local share = (call("get", key) or 0) * math.max(call("pttl", key), 0)
  if math.floor(share / span) + (call("get", KEYS[2]) or 0) > room then return false end
  call("set", KEYS[2], 0, "px", 2 * span, "nx")
  call("incrby", KEYS[2], ARGV[3])
  return true
end

function run.delete_matching()
  local names = call("keys", key)
  for n = 1, #names do call("del", names[n]) end
  return #names
end

