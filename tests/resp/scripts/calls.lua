-- Finds the functions of the sandbox, and the arguments that each one reads. `endless.rs` puts this text before its scripts.
local calls = {}

local ARGUMENTS_MAX = 3

-- Returns an expression for each function that can be reached from `roots`, a list of pairs of an expression and its value.
function calls.functions(roots)
  local seen, found = {}, {}
  for _, root in ipairs(roots) do
    local path, value = root[1], root[2]
    if value and not seen[value] then
      seen[value] = true
      roots[#roots + 1] = { "getmetatable(" .. path .. ")", getmetatable(value) }
      if type(value) == "function" then
        found[#found + 1] = path
      elseif type(value) == "table" then
        for name, field in pairs(value) do
          roots[#roots + 1] = { path .. "." .. name, field }
        end
      end
    end
  end
  return found
end

-- Returns whether a call succeeds, and a summary of its effect.
local function outcome(call, values, ...)
  local given = {}
  for at, value in ipairs(values) do
    given[at] = value.make()
  end
  given[#given + 1] = ...
  local ok, result = pcall(call, unpack(given))
  local error_text = not ok and type(result) == "string" and result:gsub("0x%x+", "")
  return ok, error_text or type(result) .. type(type(given[1]) == "table" and given[1][1])
end

local function reads_another(call, values, summary)
  for _, probe in ipairs({ coroutine.create(outcome), 1, "x", {}, type }) do
    if select(2, outcome(call, values, probe)) ~= summary then
      return true
    end
  end
end

local function text_of(values)
  local texts = {}
  for at, value in ipairs(values) do
    texts[at] = value.text
  end
  return table.concat(texts, ", ")
end

-- Returns the argument lists for `call`, as text. A list grows while one more argument changes the outcome. Of the lists that fail with
-- the same error and last value, one is kept. With `is_sample`, the search ends at a random complete list that succeeds.
function calls.arguments(call, all, is_sample)
  local lists, failures = {}, {}
  local function explore(values)
    local ok, summary = outcome(call, values)
    local last = values[#values]
    local failure = not ok and summary .. text_of({ last })
    if ok or not failures[failure] then
      lists[#lists + 1], failures[failure] = text_of(values), true
    end
    if last and (#values == ARGUMENTS_MAX or last.text:find("^many") or not reads_another(call, values, summary)) then
      return ok and is_sample
    end
    local shift = math.random(#all)
    for n = 1, #all do
      local longer = { unpack(values) }
      longer[#longer + 1] = all[(n + shift) % #all + 1]
      if explore(longer) then
        return true
      end
    end
  end
  explore({})
  return lists
end

return calls
