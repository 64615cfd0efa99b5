-- One worker of the benchmark: PUT or GET over a fixed set of keys, or one request again and again, through wrk.
-- Arguments: token, mount, "fill", "scan", "put" or "get", number of keys, bytes of a value, keys done so far. "fill" writes the
-- keys in order behind those, "scan" reads them. Or: token, path, "post", the body. Or: token, path, "encrypt", bytes of plaintext.
-- Prints one line of JSON at the end.

-- Keys up to this number have their requests made once, at the start: the load and the servers share this machine.
local MADE = 10000

local token, mount, operation, keys, body
local made = {}
local n = 0
local threads = 0

function setup(thread)
  thread:set("number", threads)
  threads = threads + 1
end

function init(args)
  token, mount, operation = args[1], args[2], args[3]
  if token ~= "" then
    wrk.headers["X-Vault-Token"] = token
  end
  if operation == "post" then
    keys, body = 1, args[4]
    return
  end
  if operation == "encrypt" then
    -- Zeros in Base64, made here because the length of an argument is limited.
    local size = tonumber(args[4])
    local plaintext = string.rep("A", math.ceil(size * 4 / 3)) .. string.rep("=", -size % 3)
    operation, keys, body = "post", 1, '{"plaintext":"' .. plaintext .. '"}'
    return
  end
  keys = tonumber(args[4])
  body = '{"value":"' .. string.rep("x", tonumber(args[5])) .. '"}'
  if mount:sub(-5) == "/data" then
    body = '{"data":' .. body .. '}'
  end
  math.randomseed(os.time() + number * 7919)
  -- The workers of one run start at different keys, or they would all write the same one.
  n = (operation == "fill" or operation == "scan") and tonumber(args[6]) or math.random(keys)
end

local function make(key)
  if operation == "post" then
    return wrk.format("POST", "/v1/" .. mount, nil, body)
  end
  local path = string.format("/v1/%s/key-%07d", mount, key)
  if operation == "get" or operation == "scan" then
    return wrk.format("GET", path)
  end
  return wrk.format("PUT", path, nil, body)
end

function request()
  n = n % keys + 1
  local one = made[n]
  if not one then
    one = make(n)
    if n <= MADE then
      made[n] = one
    end
  end
  return one
end

function done(summary, latency)
  local e = summary.errors
  io.write(string.format(
    '\nRESULT {"requests":%d,"microseconds":%d,"failed":%d,"p50_us":%d,"p99_us":%d}\n',
    summary.requests, summary.duration, e.connect + e.read + e.write + e.status + e.timeout,
    latency:percentile(50), latency:percentile(99)))
end
