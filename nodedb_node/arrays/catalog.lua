-- The catalog of one dataset: which blob each Zarr key has in each version (docs/internals/formats/arrays.md).
-- All its keys share a hash tag, so a call is atomic. No call touches more than a few hundred entries, and every call
-- may be repeated. Entries of the next version are invisible until `publish` raises the version.
--
-- KEYS: head. ARGV: verb, version (-1: the newest), birth ('': any), stage ('': none), then the verb's arguments.
local FORMAT, STEP = 1, 100
local MINUTE, DAY = 60000, 86400000
local ANY, SAME = '*', '=' -- as the expected blob: no condition; as the new blob: only the condition
-- Members that keep the index and a stage from being empty, so that their eviction is noticed. The first lies behind
-- all keys, and the second is a condition that always holds.
local INDEX_MARK, STAGE_MARK = '\255\0\0', '\1\0' .. '0\0' .. SAME

local head = KEYS[1]
local prefix = head:sub(1, -5)
local index, times, due = prefix .. 'index', prefix .. 'times', prefix .. 'due'
local replaced, outcomes = prefix .. 'replaced', prefix .. 'outcomes'
local dropped_index, dropped_due = prefix .. 'dropped:index', prefix .. 'dropped:due'
local verb, at, wanted_birth, stage_id = ARGV[1], tonumber(ARGV[2]), ARGV[3], ARGV[4]
local stage = stage_id ~= '' and prefix .. 'stage:' .. stage_id
local FIRST = 5 -- of the verb's arguments

local call = redis.call
local state = call('HMGET', head, 'format', 'birth', 'version', 'oldest', 'keep', 'listed', 'commit', 'marked')
local birth, newest, oldest = state[2] or '', tonumber(state[3] or 0), tonumber(state[4] or 0)
local keep, listed, committing = tonumber(state[5] or DAY), state[6] and 1 or 0, state[7]

local clock, now -- readers do without them, and so without the permission for TIME
if stage or not (verb == 'find' or verb == 'list' or verb == 'when' or verb == 'history') then
  clock = redis.pcall('TIME')
  if clock.err then return redis.error_reply('NOPERM writing a dataset needs the command TIME: give the user +time') end
  now = clock[1] * 1000 + math.floor(clock[2] / 1000)
end

local DROPPED = 'TOOOLD the dataset has been dropped'
local STAGE_CLOSED = 'EXPIRED the transaction has ended, or is older than a day'
local STAGE_LOST = "ERR the transaction's list of changes was deleted or evicted, and "
local BLOBS_GONE = 'EXPIRED the tiles were written more than a day ago, or the dataset has been dropped'

local function hex(version) return string.format('%012x', version) end
local function decimal(number) return string.format('%.0f', number) end
local function key_of(member) return member:sub(1, member:find('\0', 1, true) - 1) end
local function fields(member) return member:match('^([^%z]*)%z([^%z]*)%z(.*)$') end

-- A change of the key "\1" .. KEY is a condition: no tile of the array with the metadata KEY was written after the
-- expected version.
local function is_condition(key) return key:byte(1) == 1 end

local function entry(key, version)
  local upper, lower = '[' .. key .. '\0' .. hex(version) .. '\1', '[' .. key .. '\0'
  return call('ZREVRANGEBYLEX', index, upper, lower, 'LIMIT', 0, 1)[1]
end

local function committed(key, version)
  local found = entry(key, version)
  return found and found:sub(#key + 15) or ''
end

local function staged(key)
  return stage and call('ZRANGEBYLEX', stage, '[' .. key .. '\0', '(' .. key .. '\1', 'LIMIT', 0, 1)[1]
end

local function visible(key)
  local member = staged(key)
  local blob = member and select(3, fields(member))
  return blob and blob ~= SAME and blob or committed(key, at)
end

local function due_time(name) return tonumber(call('ZSCORE', due, name) or 0) end
local function pending(name) return due_time(name) > now end
-- An overdue blob is whole until `prune` hands it out, and sets its time to 0. So a jump of the date fails no write.
local function lapsed(blob) return blob ~= '' and blob ~= SAME and due_time(blob) == 0 end

-- An error if the stage can no longer be used.
local function stage_error()
  if not pending('stage:' .. stage_id) then return redis.error_reply(STAGE_CLOSED) end
  if call('EXISTS', stage) == 0 then return redis.error_reply(STAGE_LOST .. 'nothing was committed') end
end

local function holds(key, expected)
  if is_condition(key) then return tonumber(call('HGET', head, 'written:' .. key:sub(2)) or 0) <= tonumber(expected) end
  return expected == ANY or expected == committed(key, newest)
end

local function create()
  if birth ~= '' then return end
  birth = clock[1] .. string.format('%06d', clock[2])
  call('HSET', head, 'format', FORMAT, 'birth', birth)
end

local function enter(key, blob)
  if is_condition(key) then return end
  local version = newest + 1
  if blob == SAME then return call('HSET', head, 'written:' .. key, version) end
  local before, member = entry(key, newest), key .. '\0' .. hex(version) .. '\0' .. blob
  if blob == '' and (not before or #before == #key + 14) then return end
  if before then call('ZADD', replaced, version, before) end
  call('ZADD', index, 0, member)
  if blob ~= '' then return call('ZREM', due, blob) end
  call('ZADD', replaced, version, member) -- a deletion goes with the entry that it hides
  if key:sub(-9) == 'zarr.json' then call('HDEL', head, 'written:' .. key) end
end

local function publish()
  local last = call('ZRANGE', times, -1, -1, 'WITHSCORES')[2]
  call('ZADD', times, decimal(math.max(now, tonumber(last or 0))), hex(newest + 1))
  if not state[8] then
    call('ZADD', index, 0, INDEX_MARK)
    call('HSET', head, 'marked', 1)
  end
  return call('HINCRBY', head, 'version', 1)
end

local function remember(id, outcome, period)
  call('HSET', outcomes, id, outcome)
  call('ZADD', due, decimal(now + period), 'outcome:' .. id)
end

local function recall(id)
  local outcome = call('HGET', outcomes, id)
  return outcome and (tonumber(outcome) or redis.error_reply(outcome))
end

-- Performs the next step of the commit under way. It checks all changes, and then enters them.
local function step()
  local name = prefix .. 'stage:' .. committing
  local phase, cursor, reused = unpack(call('HMGET', head, 'phase', 'cursor', 'reused'))
  local function finish(outcome)
    call('HDEL', head, 'commit', 'phase', 'cursor', 'reused')
    if tonumber(outcome) or reused == '1' then call('DEL', name) else call('ZADD', due, 0, 'stage:' .. committing) end
    remember(committing, outcome, DAY)
  end
  if call('EXISTS', name) == 0 then
    if phase == 'check' or cursor == '-' then return finish(STAGE_LOST .. 'nothing was committed') end
    return finish(STAGE_LOST .. 'version ' .. decimal(publish()) .. ' has only a part of them')
  end
  local members = call('ZRANGEBYLEX', name, cursor, '+', 'LIMIT', 0, STEP)
  for _, member in ipairs(members) do
    local key, expected, blob = fields(member)
    if phase == 'enter' then
      enter(key, blob)
    elseif not holds(key, expected) then
      local what = is_condition(key) and 'a tile of the array ' .. key:sub(2) or key
      return finish('CONFLICT another writer has changed ' .. what)
    elseif lapsed(blob) then
      return finish(BLOBS_GONE)
    end
  end
  if #members == STEP then return call('HSET', head, 'cursor', '(' .. members[STEP]) end
  if phase == 'enter' then return finish(publish()) end
  call('HSET', head, 'phase', 'enter', 'cursor', '-')
end

local function add_to_stage(key, expected, blob)
  local before = staged(key)
  if before and blob == SAME then return end
  if before then
    expected = select(2, fields(before))
    call('ZREM', stage, before)
  end
  call('ZADD', stage, 0, key .. '\0' .. expected .. '\0' .. blob)
end

local verbs = {}

-- ---- reading ----

-- key ...: the version, the birth, and each key's blob.
function verbs.find()
  local reply = {at, birth}
  for i = FIRST, #ARGV do reply[#reply + 1] = visible(ARGV[i]) end
  return reply
end

-- from, to, count: the version and the birth; then for the index and for the stage the last key that was looked at
-- ('': the range is exhausted), and keys with their blobs.
function verbs.list()
  local from, to, count = '[' .. ARGV[FIRST], '(' .. ARGV[FIRST + 1], tonumber(ARGV[FIRST + 2])
  local members, found, limit = call('ZRANGEBYLEX', index, from, to, 'LIMIT', 0, count), {}, hex(at)
  local last = #members == count and key_of(members[count]) or ''
  for _, member in ipairs(members) do
    local key, version, blob = fields(member)
    if version <= limit and key ~= last then
      local place = found[#found - 1] == key and #found - 1 or #found + 1
      found[place], found[place + 1] = key, blob
    end
  end
  if last ~= '' then
    local place = #found + 1
    found[place], found[place + 1] = last, committed(last, at)
  end
  local changes, own = stage and call('ZRANGEBYLEX', stage, from, to, 'LIMIT', 0, count) or {}, {}
  for _, member in ipairs(changes) do
    local key, _, blob = fields(member)
    if blob ~= SAME then
      local place = #own + 1
      own[place], own[place + 1] = key, blob
    end
  end
  return {at, birth, last, found, #changes == count and key_of(changes[count]) or '', own}
end

-- milliseconds: the version that was the newest at that time, and the birth.
function verbs.when()
  local found = call('ZREVRANGEBYSCORE', times, ARGV[FIRST], '-inf', 'LIMIT', 0, 1)[1]
  local version = tonumber(found or '0', 16)
  if version < oldest then return redis.error_reply('TOOOLD the versions of that time are no longer kept') end
  if not found then return redis.error_reply('NOVERSION the dataset did not exist at that time') end
  return {version, birth}
end

-- count: the version and the birth; then this version and the ones before it, each with its time.
function verbs.history()
  local reply, rank = {at, birth}, at > 0 and call('ZRANK', times, hex(at))
  if not rank then return reply end
  local count = math.min(tonumber(ARGV[FIRST]), at - math.max(oldest, 1) + 1)
  local found = call('ZRANGE', times, rank - count + 1, rank, 'WITHSCORES')
  for i = #found - 1, 1, -2 do reply[#reply + 1] = {tonumber(found[i], 16), tonumber(found[i + 1])} end
  return reply
end

-- ---- writing ----

-- blob ...: announces blobs that are about to be written. They are deleted in a day unless they are committed.
function verbs.announce()
  create()
  for i = FIRST, #ARGV do call('ZADD', due, decimal(now + DAY), ARGV[i]) end
  return listed
end

-- blob ...: these will not be committed. The delay lets writes of their parts arrive first.
function verbs.abandon()
  for i = FIRST, #ARGV do call('ZADD', due, 'XX', 'LT', decimal(now + MINUTE), ARGV[i]) end
  return 0
end

-- The dataset is in the set of those that are pruned.
function verbs.listed()
  return birth ~= '' and call('HSET', head, 'listed', 1) or 0
end

-- id, then key, expected blob, new blob ...: the new version, or the keys that do not have the expected blob.
-- With a stage, the changes go there, and the commit will expect the blobs of the transaction's version.
function verbs.put()
  local outcome = recall(ARGV[FIRST])
  if outcome then return outcome end
  outcome = stage and stage_error()
  if outcome then return outcome end
  if committing and not stage then step() return 'AGAIN' end
  local changed = {}
  for i = FIRST + 1, #ARGV, 3 do
    local key, expected = ARGV[i], ARGV[i + 1]
    if lapsed(ARGV[i + 2]) then return redis.error_reply(BLOBS_GONE) end
    if stage then
      if expected ~= ANY and not is_condition(key) and expected ~= visible(key) then changed[#changed + 1] = key end
    elseif not holds(key, expected) then
      changed[#changed + 1] = key
    end
  end
  if #changed > 0 then return changed end
  if birth == '' then return 0 end -- no blob was announced, so these are deletions from an empty dataset
  for i = FIRST + 1, #ARGV, 3 do
    local key, blob = ARGV[i], ARGV[i + 2]
    if stage then add_to_stage(key, is_condition(key) and at or committed(key, at), blob) else enter(key, blob) end
  end
  outcome = stage and at or publish()
  remember(ARGV[FIRST], outcome, 10 * MINUTE)
  return outcome
end

-- Opens the stage. Returns the version, the birth, and whether the dataset is listed.
function verbs.begin()
  create()
  if call('ZADD', due, 'NX', decimal(now + DAY), 'stage:' .. stage_id) == 1 then call('ZADD', stage, 0, STAGE_MARK) end
  return {newest, birth, listed}
end

-- key, expected blob, new blob ...: adds to the stage of an assignment that is too large for one `put`.
function verbs.collect()
  local failure = stage_error()
  if failure then return failure end
  for i = FIRST, #ARGV, 3 do add_to_stage(ARGV[i], ARGV[i + 1], ARGV[i + 2]) end
  return 0
end

-- reused (1: the caller still needs the blobs after a conflict): the new version. The caller repeats it on AGAIN.
function verbs.commit()
  local outcome = recall(stage_id)
  if outcome then return outcome end
  if not committing then
    outcome = stage_error()
    if outcome then return outcome end
    call('ZREM', due, 'stage:' .. stage_id)
    if call('ZCARD', stage) == 1 then
      call('DEL', stage)
      remember(stage_id, newest, DAY)
      return newest
    end
    call('HSET', head, 'commit', stage_id, 'phase', 'check', 'cursor', '-', 'reused', ARGV[FIRST])
    committing = stage_id
  end
  step()
  return recall(stage_id) or 'AGAIN'
end

function verbs.abort()
  return call('ZADD', due, 'XX', 0, 'stage:' .. stage_id)
end

-- milliseconds: sets the retention. Returns whether the dataset is listed.
function verbs.keep()
  call('HSET', head, 'keep', ARGV[FIRST])
  return listed
end

-- birth: empties the dataset, and leaves its blobs to `prune`. Returns BUSY until an earlier drop is pruned.
function verbs.drop()
  if birth ~= ARGV[FIRST] then return 0 end
  if call('EXISTS', dropped_index, dropped_due) > 0 then return 'BUSY' end
  call('DEL', head, times, replaced, outcomes)
  if committing then call('DEL', prefix .. 'stage:' .. committing) end
  if call('EXISTS', index) == 1 then call('RENAME', index, dropped_index) end
  if call('EXISTS', due) == 1 then call('RENAME', due, dropped_due) end
  birth = ''
  create()
  return 0
end

-- ---- pruning ----

local function condemn(blob)
  if blob ~= '' then call('ZADD', due, 0, blob) end
end

-- Each of the next three functions makes some blobs due, and returns whether it found anything to do.
local function prune_dropped()
  local entries, names = call('ZPOPMIN', dropped_index, STEP), call('ZPOPMIN', dropped_due, STEP)
  for i = 1, #entries, 2 do condemn(select(3, fields(entries[i]))) end
  for i = 1, #names, 2 do condemn(names[i]) end
  return #entries + #names > 0
end

local function prune_versions()
  local limit = call('ZREVRANGEBYSCORE', times, decimal(now - keep), '-inf', 'LIMIT', 0, 1)[1]
  local raised = limit and tonumber(limit, 16) > oldest
  if raised then oldest = tonumber(limit, 16) end
  local members = call('ZRANGEBYSCORE', replaced, '-inf', oldest, 'LIMIT', 0, STEP)
  local expired = math.min(STEP, call('ZRANK', times, hex(oldest)) or 0)
  if expired > 0 then call('ZREMRANGEBYRANK', times, 0, expired - 1) end
  for _, member in ipairs(members) do
    call('ZREM', replaced, member)
    call('ZREM', index, member)
    condemn(select(3, fields(member)))
  end
  if raised then call('HSET', head, 'oldest', oldest) end
  return #members + expired > 0
end

local function prune_stage(name)
  local members = call('ZPOPMIN', prefix .. name, STEP)
  for i = 1, #members, 2 do call('ZADD', due, 'XX', 0, (select(3, fields(members[i])))) end
  if #members < 2 * STEP then call('ZREM', due, name) end
  return #members > 0
end

-- blob ...: the caller has deleted these. Returns 1 if there is more to do, and the next blobs to delete, which nobody
-- can find or commit any more. A dataset without versions and without work under way loses its head.
function verbs.prune()
  for i = FIRST, #ARGV do call('ZREM', due, ARGV[i]) end
  if committing then step() return {1} end
  local names, reply = call('ZRANGEBYSCORE', due, '-inf', decimal(now), 'LIMIT', 0, STEP), {1}
  for _, name in ipairs(names) do
    if name:sub(1, 8) == 'outcome:' then
      call('HDEL', outcomes, name:sub(9))
      call('ZREM', due, name)
    elseif name:sub(1, 6) == 'stage:' then
      if prune_stage(name) then break end
    else
      call('ZADD', due, 0, name)
      reply[#reply + 1] = name
    end
  end
  if #names > 0 or prune_dropped() or prune_versions() then return reply end
  if newest == 0 and call('EXISTS', due) == 0 then call('DEL', head) end
  return {0}
end

if state[1] and tonumber(state[1]) ~= FORMAT then
  return redis.error_reply('ERR the dataset has format ' .. state[1] .. ', which needs a newer version of nodedb-node')
end
if state[8] and call('EXISTS', index) == 0 then -- the dataset would look empty
  if verb ~= 'drop' then return redis.error_reply('DAMAGED the key ' .. index .. ' was deleted or evicted') end
  birth = ''
end
if birth == '' and verb ~= 'drop' and call('EXISTS', index, times) > 0 then -- new versions would mix with the old ones
  return redis.error_reply('DAMAGED the key ' .. head .. ' was deleted or evicted: ARRAY.DROP deletes the rest')
end
if wanted_birth ~= '' and wanted_birth ~= birth then return redis.error_reply(DROPPED) end
if at < 0 then at = newest end
if at > newest then
  return redis.error_reply('NOVERSION there is no version ' .. ARGV[2] .. ': the newest is ' .. decimal(newest))
end
if at < oldest then
  return redis.error_reply('TOOOLD version ' .. ARGV[2] .. ' is no longer kept: the oldest is ' .. decimal(oldest))
end
return stage and (verb == 'find' or verb == 'list') and stage_error() or verbs[verb]()
