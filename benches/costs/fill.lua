-- Fills the key ARGV[1] for the cases in cases.txt. ARGV[2] is its number of elements, and ARGV[3] is `text` or `random`.
-- A string has 40 bytes for each element. The first ten members of a collection are `m1` to `m10`.
local name, count, is_random = ARGV[1], tonumber(ARGV[2]), ARGV[3] == "random"

local function bytes(number)
  if not is_random then
    return string.format("element %08d", number)
  end
  local max = 2 ^ 31 - 1
  return struct.pack("IIII", math.random(max), math.random(max), math.random(max), math.random(max))
end

local function member(number)
  return number <= 10 and "m" .. number or "n" .. bytes(number)
end

local add = {
  list = function(n) redis.call("rpush", name, member(n)) end,
  hash = function(n) redis.call("hset", name, member(n), bytes(n)) end,
  set = function(n) redis.call("sadd", name, member(n)) end,
  zset = function(n) redis.call("zadd", name, n, member(n)) end,
  lex = function(n) redis.call("zadd", name, 0, member(n)) end,
  geo = function(n) redis.call("geoadd", name, n % 300 / 2, math.floor(n / 300) / 4, member(n)) end,
  hll = function(n) redis.call("pfadd", name, member(n)) end,
  stream = function(n) redis.call("xadd", name, n, "field", bytes(n)) end,
  many = function(n) redis.call("set", member(n), bytes(n)) end,
}

redis.call("del", name)
if name == "string" then
  local pieces = {}
  for n = 1, count * 2.5 do
    pieces[n] = bytes(n)
  end
  redis.call("set", name, table.concat(pieces))
elseif name == "few" then
  redis.call("sadd", name, "m1", "m2", "other")
else
  for n = 1, count do
    add[name](n)
  end
end
if name == "stream" then
  -- All entries are pending, for ten consumers.
  redis.call("xgroup", "create", name, "g", 0)
  for n = 1, 10 do
    redis.call("xreadgroup", "group", "g", "c" .. n, "count", count / 10, "streams", name, ">")
  end
end
-- Otherwise the first scripts that are measured would pay for this one.
collectgarbage()
return redis.status_reply("OK")
