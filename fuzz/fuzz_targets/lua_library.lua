-- Checks the library ARGV[1] on the input ARGV[2]. A library may refuse the input, but what it accepts must be consistent.
local check = {}

-- cmsgpack packs deeper tables as nil.
local DEPTH_MAX = 16

-- Whether `copy` has all of `value`. Numbers may differ by the share `tolerance`.
local function is_kept(value, copy, tolerance, depth)
  if depth == DEPTH_MAX or value == copy then return true end
  if type(value) ~= type(copy) then return false end
  if type(value) == "number" then
    return (value ~= value and copy ~= copy) or math.abs(value - copy) <= math.abs(value) * tolerance
  end
  if type(value) ~= "table" then return false end
  for key, element in pairs(value) do
    -- A table as a key has another identity in the copy.
    if type(key) ~= "table" and not is_kept(element, copy[key], tolerance, depth + 1) then return false end
  end
  return true
end

-- Whether cmsgpack packs a key as nil because of its depth. As in Redis, the result cannot be unpacked.
local function has_too_deep_key(value, depth)
  if type(value) ~= "table" or depth == DEPTH_MAX then return false end
  for key, element in pairs(value) do
    if type(key) == "table" and depth + 1 == DEPTH_MAX then return true end
    if has_too_deep_key(key, depth + 1) or has_too_deep_key(element, depth + 1) then return true end
  end
  return false
end

local function split_first_line(input)
  local at = input:find("\n", 1, true) or #input + 1
  return input:sub(1, at - 1), input:sub(at + 1)
end

function check.cjson(input)
  local is_valid, value = pcall(cjson.decode, input)
  if not is_valid then return end
  -- The encoder refuses infinite numbers, and writes 14 digits of the others.
  local is_encoded, text = pcall(cjson.encode, value)
  assert(not is_encoded or is_kept(value, cjson.decode(text), 1e-13, 0), "a round trip changes the value")
end

function check.cmsgpack(input)
  local is_valid, value = pcall(cmsgpack.unpack, input)
  if not is_valid then return end
  local is_unpacked, copy = pcall(cmsgpack.unpack, cmsgpack.pack(value))
  assert(is_unpacked ~= has_too_deep_key(value, 0), "unpack must refuse exactly the keys that were packed as nil")
  assert(not is_unpacked or is_kept(value, copy, 0, 0), "a round trip changes the value")
end

function check.struct(input)
  local format, data = split_first_line(input)
  local is_fixed, size = pcall(struct.size, format)
  local values = { pcall(struct.unpack, format, data) }
  if not values[1] then return end
  local behind = table.remove(values)
  local is_packed, packed = pcall(struct.pack, format, unpack(values, 2))
  assert(not is_fixed or (behind == size + 1 and is_packed and #packed == size), "size, pack and unpack disagree")
end

function check.patterns(input)
  local pattern, text = split_first_line(input)
  pcall(string.find, text, pattern)
  pcall(string.gmatch(text, pattern))
  pcall(string.gsub, text, pattern, text:sub(1, 8))
  local is_matched, match = pcall(string.match, text, pattern)
  local is_replaced, replaced, count = pcall(string.gsub, text, pattern, "%0")
  if not (is_matched and is_replaced) then return end
  assert(replaced == text, "replacing each match by itself changes the text")
  assert((count > 0) == (match ~= nil), "match and gsub disagree")
end

check[ARGV[1]](ARGV[2])
return 1
