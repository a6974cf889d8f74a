-- Replays prebuilt requests in a loop, and verifies every response.
--
--   wrk -t1 -s replay.lua [options] URL -- FILE PROOF CONNECTIONS SECONDS
--
-- FILE   requests, each as "<length>\n<bytes>"
-- PROOF  lines of which every successful response body contains at least one; if empty, only the status counts
--
-- The measurement starts a few responses after all CONNECTIONS have had a request in flight, so it excludes
-- connection setup, and lasts SECONDS. The script prints "STARTED" and "STOPPED" at those moments. When wrk
-- exits, it prints "RESULT " followed by JSON. The latencies are wrk's own, corrected for coordinated omission,
-- and cover the whole run.

local ffi = require("ffi")
ffi.cdef("int clock_gettime(int clock, long *time);")
local CLOCK_MONOTONIC, time = 1, ffi.new("long[2]")

local function now()
  ffi.C.clock_gettime(CLOCK_MONOTONIC, time)
  return tonumber(time[0]) + tonumber(time[1]) / 1e9
end

local function announce(event)
  io.write(event, "\n")
  io.flush()
end

local requests, count, position, sent = {}, 0, 0, 0
local proofs = {}
local connections, duration, connected, warm_up, started, worker

-- These are global, so that done() can read them with get().
in_flight = -1 -- wrk calls request() once before it starts, to see whether it is pipelined
responses, seconds, bad, first_bad = 0, 0, 0, ""

function setup(thread)
  worker = thread
end

function init(args)
  local file = assert(io.open(args[1], "rb"))
  for length in file:lines() do
    count = count + 1
    requests[count] = file:read(tonumber(length))
  end
  file:close()
  for proof in string.gmatch(args[2], "[^\n]+") do table.insert(proofs, proof) end
  connections, duration = tonumber(args[3]), tonumber(args[4])
  warm_up = 3 * connections
end

function request()
  position = position % count + 1
  in_flight = in_flight + 1
  sent = sent + 1
  -- A server that is faster than wrk may never have all requests in flight.
  connected = connected or in_flight == connections or sent > 1000 * connections
  return requests[position]
end

local function is_proven(body)
  for _, proof in ipairs(proofs) do
    if string.find(body, proof, 1, true) then return true end
  end
  return #proofs == 0
end

function response(status, headers, body)
  body = body or ""
  if status ~= 200 or not is_proven(body) then
    bad = bad + 1
    if first_bad == "" then first_bad = status .. " " .. string.sub(body, 1, 200) end
  end
  in_flight = in_flight - 1
  if connected and not started then
    warm_up = warm_up - 1
    if warm_up == 0 then
      started = now()
      announce("STARTED")
    end
  elseif started and seconds == 0 then
    responses = responses + 1
    if now() - started >= duration then
      seconds = now() - started
      wrk.thread:stop()
      announce("STOPPED")
    end
  end
end

local function quoted(text)
  return '"' .. string.gsub(text, '[%c"\\\127-\255]', function(c)
    return string.format("\\u%04x", string.byte(c))
  end) .. '"'
end

function done(summary, latency, rates)
  local e = summary.errors
  io.write(string.format(
    'RESULT {"seconds":%f,"responses":%d,"in_flight":%d,"bad":%d,"first_bad":%s,"socket_errors":%d,' ..
    '"p50_ms":%f,"p99_ms":%f}\n',
    worker:get("seconds"), worker:get("responses"), worker:get("in_flight"),
    worker:get("bad"), quoted(worker:get("first_bad")), e.connect + e.read + e.write + e.timeout,
    latency:percentile(50) / 1e3, latency:percentile(99) / 1e3))
end
