-- Runs once in each virtual machine, which then executes many scripts. Library functions that could run for long are
-- replaced: by Lua code, whose steps are counted, or by functions that report their work first. Scripts see the
-- libraries only through empty proxy tables, so that they cannot change them.
local rawset, rawget, setmetatable, error, tostring, type = rawset, rawget, setmetatable, error, tostring, type
local pcall, pairs, ipairs, select, unpack = pcall, pairs, ipairs, select, unpack
local spend, caught, raise = __spend, __caught, __raise
local gmatch_step, gsub_step = __gmatch_step, __gsub_step
local string, table = string, table
local format, concat, sub, gsub = string.format, table.concat, string.sub, string.gsub
local tonumber = tonumber
-- Less than the 200 nested C calls that Lua allows.
local PROTECTED_DEPTH_MAX = 150
-- The size of Lua's stack.
local UNPACKED_MAX = 8000
local READ_ONLY = "Attempt to modify a readonly table"
-- The tables that all scripts share. They are empty and must stay so, so only a function that adds entries has to look here.
local sealed = {}

-- Garbage counts against the memory limit. The collector makes one step per allocation, however large that is, and so
-- falls behind a script that builds long strings. With 0, a step is a whole cycle, each time the memory has doubled.
collectgarbage("setstepmul", 0)

-- Checks the type of an argument. `count`: the number of arguments, if it is known.
local function check(value, want, place, name, count)
  if type(value) ~= want then
    local got = value == nil and place > (count or 0) and "no value" or type(value)
    error("bad argument #" .. place .. " to '" .. name .. "' (" .. want .. " expected, got " .. got .. ")", 3)
  end
end

string.format = function(text, ...)
  if type(text) == "string" then spend(#text * 8) end
  local made = format(text, ...)
  spend(#made * 8)
  return made
end

string.gmatch = function(...)
  local count, text, pattern = select("#", ...), ...
  if type(text) == "number" then text = tostring(text) end
  if type(pattern) == "number" then pattern = tostring(pattern) end
  check(text, "string", 1, "gmatch", count)
  check(pattern, "string", 2, "gmatch", count)
  local at = 0
  local function take(next, ...)
    if next == nil then at = #text + 1 return nil end
    at = next
    return ...
  end
  return function()
    if at > #text then return nil end
    return take(gmatch_step(text, pattern, at))
  end
end

string.gfind = string.gmatch

-- The replacement function is called from Lua and not from Rust, so that nested calls do not use the stack
-- of the thread.
local function gsub_by(text, pattern, by, times)
  local is_call, is_anchored = type(by) == "function", sub(pattern, 1, 1) == "^"
  local parts, made, count, at = {}, 0, 0, 0
  local function put(part)
    made = made + 1
    parts[made] = part
  end
  local function replace(start, stop, first, ...)
    if start == nil then return end
    local value
    if is_call then value = by(first, ...) else value = by[first] end
    if not value then
      value = sub(text, start + 1, stop)
    elseif type(value) ~= "string" and type(value) ~= "number" then
      error("invalid replacement value (a " .. type(value) .. ")", 4)
    end
    put(sub(text, at + 1, start))
    put(value)
    count = count + 1
    return start, stop
  end
  while count < times do
    local start, stop = replace(gsub_step(text, pattern, at))
    if start == nil then break end
    at = stop
    if stop == start then
      if start >= #text then break end
      put(sub(text, start + 1, start + 1))
      at = start + 1
    end
    if is_anchored then break end
  end
  put(sub(text, at + 1))
  return concat(parts), count
end

string.gsub = function(...)
  local text, pattern, by, times = ...
  local kind = type(by)
  if kind ~= "function" and kind ~= "table" then return gsub(...) end
  if type(text) == "number" then text = tostring(text) end
  if type(pattern) == "number" then pattern = tostring(pattern) end
  check(text, "string", 1, "gsub")
  check(pattern, "string", 2, "gsub")
  if times ~= nil then
    times = tonumber(times)
    check(times, "number", 4, "gsub")
  end
  local made, count = gsub_by(text, pattern, by, times or 1 / 0)
  return made, count
end

table.concat = function(list, ...)
  if type(list) == "table" then spend(#list * 32) end
  local made = concat(list, ...)
  spend(#made)
  return made
end

table.insert = function(...)
  local count, list, place, value = select("#", ...), ...
  check(list, "table", 1, "insert", count)
  if sealed[list] then error(READ_ONLY, 2) end
  local last = #list + 1
  if count == 2 then rawset(list, last, place) return end
  if count ~= 3 then error("wrong number of arguments to 'insert'", 2) end
  check(place, "number", 2, "insert", count)
  if place > last then last = place end
  for at = last, place + 1, -1 do rawset(list, at, rawget(list, at - 1)) end
  rawset(list, place, value)
end

table.remove = function(...)
  local list, place = ...
  check(list, "table", 1, "remove", select("#", ...))
  local last = #list
  if place == nil then place = last end
  check(place, "number", 2, "remove")
  if place < 1 or place > last then return end
  local value = rawget(list, place)
  for at = place, last - 1 do rawset(list, at, rawget(list, at + 1)) end
  rawset(list, last, nil)
  return value
end

table.maxn = function(list)
  check(list, "table", 1, "maxn")
  local most = 0
  for key in pairs(list) do
    if type(key) == "number" and key > most then most = key end
  end
  return most
end

table.foreach = function(list, call)
  for key, value in pairs(list) do
    local result = call(key, value)
    if result ~= nil then return result end
  end
end

table.foreachi = function(list, call)
  for at = 1, #list do
    local result = call(at, rawget(list, at))
    if result ~= nil then return result end
  end
end

local function by_size(a, b) return a < b end

table.sort = function(...)
  local list, is_less = ...
  check(list, "table", 1, "sort", select("#", ...))
  if is_less ~= nil then check(is_less, "function", 2, "sort") end
  is_less = is_less or by_size
  local count, from, to, width = #list, {}, {}, 1
  for at = 1, count do from[at] = rawget(list, at) end
  -- Merge sort: merges pairs of sorted runs until there is only one.
  while width < count do
    for start = 1, count, 2 * width do
      local left, right, out = start, start + width, start
      local left_end, right_end = right, right + width
      if left_end > count + 1 then left_end = count + 1 end
      if right_end > count + 1 then right_end = count + 1 end
      while left < left_end and right < right_end do
        if is_less(from[right], from[left]) then
          to[out] = from[right]
          right = right + 1
        else
          to[out] = from[left]
          left = left + 1
        end
        out = out + 1
      end
      while left < left_end do to[out] = from[left] left = left + 1 out = out + 1 end
      while right < right_end do to[out] = from[right] right = right + 1 out = out + 1 end
    end
    from, to, width = to, from, 2 * width
  end
  for at = 1, count do rawset(list, at, from[at]) end
end

-- Lua's own `unpack` calculates the range in 32 bits. If that overflows, it writes beyond its stack.
local own_unpack = unpack
local function unpack(...)
  local list, from, to = ...
  check(list, "table", 1, "unpack", select("#", ...))
  from, to = tonumber(from or 1), tonumber(to or #list)
  check(from, "number", 2, "unpack")
  check(to, "number", 3, "unpack")
  if from > to then return end
  if not (to - from < UNPACKED_MAX and from > -2 ^ 31 and to < 2 ^ 31 - 1) then
    error("too many results to unpack", 2)
  end
  return own_unpack(list, from, to)
end

-- The underlying pcall cannot return many results, so they are kept in a table. The nesting of calls is
-- limited, because each one uses the stack of the thread.
local depth = 0
local strings = getmetatable("")
local function protected(call, ...)
  if type(call) ~= "function" and type(call) ~= "table" then
    return false, "attempt to call a " .. type(call) .. " value"
  end
  if depth >= PROTECTED_DEPTH_MAX then return false, "C stack overflow" end
  local own, results, count = depth, nil, 0
  local function keep(...) results, count = {...}, select("#", ...) end
  depth = own + 1
  local is_ok, why = pcall(function(...) keep(call(...)) end, ...)
  depth = own
  -- If the script has exceeded a limit, `caught` raises the error again, so that no script can catch it.
  if not is_ok then return false, caught(why) end
  return true, unpack(results, 1, count)
end

-- The handler is called from here, because Lua would run it without counting its steps.
local function handled(handler, is_ok, ...)
  if is_ok then return true, ... end
  local is_handled, value = protected(handler, (...))
  if is_handled then return false, value end
  return false, "error in error handling"
end

local shown = {_VERSION = _VERSION}
for _, name in ipairs({"assert", "error", "getmetatable", "ipairs", "next", "pairs", "rawequal", "rawget",
  "select", "setmetatable", "tonumber", "tostring", "type"}) do
  shown[name] = _G[name]
end
shown.unpack = unpack
shown.rawset = function(...)
  local count, list, key, value = select("#", ...), ...
  check(list, "table", 1, "rawset", count)
  if count < 3 then error("bad argument #" .. count + 1 .. " to 'rawset' (value expected)", 2) end
  if sealed[list] then error(READ_ONLY, 2) end
  return rawset(list, key, value)
end
-- The memory limit relies on the collector, so its settings stay as they are, and it takes its own steps. These options only
-- return a result.
local IGNORED = {stop = 0, restart = 0, setpause = 200, setstepmul = 200, step = true}
local collect = collectgarbage
shown.collectgarbage = function(option)
  if option == nil then option = "collect" end
  check(option, "string", 1, "collectgarbage")
  if IGNORED[option] then return IGNORED[option] end
  if option == "count" then return collect("count") end
  if option ~= "collect" then
    error("bad argument #1 to 'collectgarbage' (invalid option '" .. option .. "')", 2)
  end
  spend(collect("count") * 1024 * 8)
  return collect("collect")
end
shown.gcinfo = gcinfo
-- As in Redis, if an error is a table, `pcall` returns its text and `xpcall` returns the table.
local function plain(is_ok, ...)
  if is_ok then return true, ... end
  local why = ...
  if type(why) == "table" then
    local text = why.err
    if type(text) == "string" or type(text) == "number" then why = text end
  end
  return false, why
end
shown.pcall = function(...)
  if select("#", ...) == 0 then error("bad argument #1 to 'pcall' (value expected)", 2) end
  return plain(protected(...))
end
shown.xpcall = function(call, ...)
  if select("#", ...) == 0 then error("bad argument #2 to 'xpcall' (value expected)", 2) end
  return handled((...), protected(call))
end

local function closed(library)
  local proxy = setmetatable({}, {__index = library, __metatable = false, __newindex = function()
    error(READ_ONLY, 2)
  end})
  sealed[proxy] = true
  return proxy
end
for _, name in ipairs({"string", "table", "math", "cjson", "cmsgpack", "bit", "struct", "redis"}) do
  shown[name] = closed(_G[name])
end
local os = {}
shown.os = closed(os)
strings.__metatable = closed({})
shown.server, shown._G = shown.redis, closed(shown)
setmetatable(shown, {__index = function(_, name)
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end})
local redis = redis
-- The globals of scripts, and the function that runs one.
return shown._G, function(script, keys, args, call, protected_call, allows, clock)
  depth = 0
  shown.KEYS, shown.ARGV, os.clock = keys, args, clock
  redis.call, redis.pcall, redis.acl_check_cmd = call, protected_call, allows
  local value
  local is_ok, why = pcall(function() value = script() end)
  if is_ok then return value end
  -- A limit, and not an error of the script: `caught` ends it.
  if why == "not enough memory" then caught(why) end
  local text = type(why) == "table" and rawget(why, "err")
  if type(text) == "string" or type(text) == "number" then raise(text) end
  if type(why) == "table" then why = "table" end
  error(why, 0)
end
