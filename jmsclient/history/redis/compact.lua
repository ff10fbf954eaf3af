-- Compact entries: an id whose first attempt succeeded is one field of a shared hash, instead of a key of its own (TR-85).
-- This file precedes redis.lua in the script. compact.py reads the same layout.
--
-- The digest of an id is the SHA-1 of the key that its full entry would have, as 40 hex digits. A full entry takes precedence.
--
--   ROOT          a hash whose field `levels` is the number of levels in use; it exists while the trigger has compact entries
--   ROOT + PATH   a bucket; PATH is the first 3 digits of the digest on level 1, the first 4 on level 2, and so on
--
-- A field is the digest's last 120 bits, so at least 132 bits identify an id. Its value holds the time of the completion and the
-- history_ttl in milliseconds, 24 bits of the token's hash, and the body hash if there is one.
--
-- Redis packs a hash only while it is small. An id therefore goes to the next level if its bucket is full.
--
-- A bucket lives a little longer than its last id. When a new id would outlive the bucket, the script deletes the expired ids and
-- extends the bucket's life. So a busy bucket is swept about ten times per history_ttl, and an idle one expires.

-- Return the functions `find`, `add` and `remove` for one trigger, or nil if it has no compact entries and will get none.
local function open_compact_entries(root, now, version, is_compacting)
  local levels = tonumber(redis.call('HMGET', root, 'levels')[1] or 0)
  if levels == 0 then
    if not is_compacting then return nil end
    redis.call('HLEN', root)  -- a user who may not run this command must fail before a handler runs, not after
  end

  local call, sha1hex, pack, sub, tonumber = redis.call, redis.sha1hex, struct.pack, string.sub, tonumber
  local BUCKET_SIZE, MAX_LEVELS, BODY_HASH_LENGTH = 240, 8, 32  -- 240 fields just fit an allocation of 8 KiB
  local now_ms = math.floor(now / 1000)
  local lives = {}  -- the results of `life_for`
  -- The layout needs integers of more than 32 bits, which some builds of the server lack.
  local is_writable = is_compacting and tonumber('ffffffffff', 16) == 2 ^ 40 - 1
  local compact = {}

  local function set_levels(number)
    levels = number
    call('HSET', root, 'levels', number)
  end

  local function fingerprint(digest)
    return pack('>I5I5I5', tonumber(sub(digest, 11, 20), 16), tonumber(sub(digest, 21, 30), 16), tonumber(sub(digest, 31), 16))
  end

  local function token_hash(token) return tonumber(sub(sha1hex(token), 1, 6), 16) end

  local function is_expired(value)
    local completed, ttl = struct.unpack('>I6I5', value)
    return completed + ttl < now_ms
  end

  local function locate(key)
    local digest = sha1hex(key)
    local field = fingerprint(digest)
    for level = 1, levels do
      local bucket = root .. sub(digest, 1, 2 + level)
      local value = call('HGET', bucket, field)
      if value and not is_expired(value) then return value, bucket, field end
    end
  end

  local function sweep(bucket)
    local fields = call('HGETALL', bucket)
    for i = 1, #fields, 2 do
      if is_expired(fields[i + 1]) then call('HDEL', bucket, fields[i]) end
    end
  end

  -- Return the id's entry with the field names of a full entry, or nil. The entry has `token` only if that token completed it.
  function compact.find(key, token)
    local value = locate(key)
    if not value then return nil end
    local completed, _, hash, rest = struct.unpack('>I6I5I3', value)
    local time = string.format('%.0f', completed * 1000)
    return {s = 'completed', t = hash == token_hash(token) and token or '', f = time, c = time, u = time, a = '1', o = 'done',
      h = #value >= rest and sub(value, rest), v = version, locked = 0, is_compact = true}
  end

  function compact.remove(key)
    local _, bucket, field = locate(key)
    call('HDEL', bucket, field)
  end

  -- Return the time to live for a bucket that gets an id with this history_ttl, and make the root live as long as the id.
  local function life_for(ttl)
    -- The extra life varies from call to call, so that the buckets are not all swept at once.
    lives[ttl] = string.format('%.0f', ttl * (1.06 + now % 16 / 200) + 1)
    if levels == 0 then set_levels(1) end
    if call('PTTL', root) <= ttl then call('PEXPIRE', root, lives[ttl]) end
    return lives[ttl]
  end

  -- Store a completion, and return true. Return false if the id needs a full entry.
  function compact.add(key, token, ttl, body_hash)
    if not is_writable or (body_hash and #body_hash ~= BODY_HASH_LENGTH) then return false end
    local digest, life, value = sha1hex(key), lives[ttl] or life_for(ttl), pack('>I6I5I3', now_ms, ttl, token_hash(token))
    for level = 1, MAX_LEVELS do
      local bucket = root .. sub(digest, 1, 2 + level)
      local remaining = call('PTTL', bucket)
      if remaining >= 0 and remaining <= ttl then sweep(bucket) end
      local has_room = remaining == -2 or call('HLEN', bucket) < BUCKET_SIZE or level == MAX_LEVELS
      if has_room then
        if level > levels then set_levels(level) end
        call('HSET', bucket, fingerprint(digest), body_hash and value .. body_hash or value)
      end
      if remaining <= ttl then call('PEXPIRE', bucket, life) end
      if has_room then return true end
    end
  end

  return compact
end

-- Return the compact entry of an id that has no full entry, or nil. `template` describes a command; see redis.lua.
local function find_compact(key, token, template)
  return template.compact and template.compact.find(key, token)
end

-- Apply a completion in the compact form if possible, and return whether that was done.
local function add_compact(key, token, template, body_hash)
  return template.compact and template[1] == 'done' and template.compact.add(key, token, tonumber(template.ttl), body_hash)
end

