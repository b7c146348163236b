//! The scripts that Redis runs. Each is atomic and checks the fence first.

use std::sync::LazyLock;

use redis::Script;

/// Ends a script unless its first key, the fence, has the value of its first argument.
const FENCE_LUA: &str = r"
    local fence = redis.call('GET', KEYS[1])
    if fence ~= ARGV[1] then
        return redis.error_reply('TRINEFENCED ' .. (fence or 'gone'))
    end
";

fn fenced(lua: &str) -> Script {
    Script::new(&[FENCE_LUA, lua].concat())
}

/// Raises the fence of a group. Keys: cluster, fence; arguments: cluster, term, connection.
///
/// A full Redis refuses `SET` as the first write of a script, and lets a script end that has begun with a deletion.
pub(super) static RAISE: LazyLock<Script> = LazyLock::new(|| Script::new(RAISE_LUA));
const RAISE_LUA: &str = r"
    local cluster = redis.call('GET', KEYS[1])
    if cluster and cluster ~= ARGV[1] then
        return redis.error_reply('TRINECLUSTER ' .. cluster)
    end
    local fence = redis.call('GET', KEYS[2])
    if fence then
        local term, connection = string.match(fence, '^(%d+) (%d+)$')
        term, connection = tonumber(term), tonumber(connection)
        local mine, number = tonumber(ARGV[2]), tonumber(ARGV[3])
        if not term or term > mine or (term == mine and connection > number) then
            return redis.error_reply('TRINEFENCED ' .. fence)
        end
    end
    redis.call('DEL', KEYS[2])
    redis.call('SET', KEYS[2], ARGV[2] .. ' ' .. ARGV[3])
    if not cluster then
        redis.call('SET', KEYS[1], ARGV[1])
    end
    return redis.status_reply('OK')
";

/// Fails if Redis takes no writes now, and changes nothing. Keys: fence, one that never exists; argument: the expected
/// fence.
pub(super) static PULSE: LazyLock<Script> = LazyLock::new(|| fenced(PULSE_LUA));
const PULSE_LUA: &str = r"
    redis.call('DEL', KEYS[2])
    return redis.status_reply('OK')
";

/// Sets `left` to the value's time to live, and `retimed` to whether the line has another one. Both were set by one
/// script, during which the clock of Redis 6 moves on. A user without the permission for `PTTL` sees no expiry.
const EXPIRIES_LUA: &str = r"
    local function time_to_live(key)
        local left = redis.pcall('PTTL', key)
        return type(left) == 'number' and left or -1
    end
    local left, line_left = time_to_live(KEYS[2]), time_to_live(KEYS[3])
    local retimed = (left < 0) ~= (line_left < 0) or math.abs(left - line_left) > 100
";

/// Reads a value, its line, its time to live, and whether another client has changed that. Keys: fence, value, line;
/// argument: the expected fence.
pub(super) static READ: LazyLock<Script> = LazyLock::new(|| fenced(&[EXPIRIES_LUA, READ_LUA].concat()));
const READ_LUA: &str = r"
    return { redis.call('GET', KEYS[2]), redis.call('GET', KEYS[3]), left, retimed and 1 or 0 }
";

/// Puts a line beside a value that has none, unless the line has changed or the value is gone. If the value expires,
/// the line does too: nothing else would remove it. Keys: fence, line, value; arguments: the expected fence, the
/// expected line or nothing, the new line. Returns whether it did.
pub(super) static LABEL: LazyLock<Script> = LazyLock::new(|| fenced(LABEL_LUA));
const LABEL_LUA: &str = r"
    if (redis.call('GET', KEYS[2]) or '') ~= ARGV[2] then
        return 0
    end
    local left = redis.pcall('PTTL', KEYS[3])
    if left == -2 then
        return 0
    end
    if type(left) == 'number' and left > 0 then
        redis.call('SET', KEYS[2], ARGV[3], 'PX', left)
    else
        redis.call('SET', KEYS[2], ARGV[3])
    end
    return 1
";

/// Writes a value and its line. Keys: fence, value, line; arguments: the expected fence, value, line, and the
/// milliseconds after which both expire, if they do.
pub(super) static WRITE: LazyLock<Script> = LazyLock::new(|| fenced(WRITE_LUA));
const WRITE_LUA: &str = r"
    if ARGV[4] then
        redis.call('SET', KEYS[2], ARGV[2], 'PX', ARGV[4])
        redis.call('SET', KEYS[3], ARGV[3], 'PX', ARGV[4])
    else
        redis.call('SET', KEYS[2], ARGV[2])
        redis.call('SET', KEYS[3], ARGV[3])
    end
    return redis.status_reply('OK')
";

/// Deletes a value and its line. Keys: fence, value, line; argument: the expected fence.
pub(super) static DELETE: LazyLock<Script> = LazyLock::new(|| fenced(DELETE_LUA));
const DELETE_LUA: &str = r"
    redis.call('DEL', KEYS[2], KEYS[3])
    return redis.status_reply('OK')
";

/// Deletes a value and its line, unless the value or its expiry has changed. Keys: fence, value, line; arguments: the
/// expected fence and value.
pub(super) static DELETE_IF: LazyLock<Script> = LazyLock::new(|| fenced(&[EXPIRIES_LUA, DELETE_IF_LUA].concat()));
const DELETE_IF_LUA: &str = r"
    if redis.call('GET', KEYS[2]) == ARGV[2] and not retimed then
        redis.call('DEL', KEYS[2], KEYS[3])
    end
    return redis.status_reply('OK')
";

/// Removes the lines that have no value, among a few keys from a cursor on. Arguments: the cursor, the prefixes of
/// lines and of values. Returns the next cursor.
///
/// It needs no fence: a line is never read without its value, and both are written together.
pub(super) static TIDY: LazyLock<Script> = LazyLock::new(|| Script::new(TIDY_LUA));
const TIDY_LUA: &str = r"
    local found = redis.call('SCAN', ARGV[1], 'MATCH', ARGV[2] .. '*', 'COUNT', 500)
    for _, line in ipairs(found[2]) do
        if redis.call('EXISTS', ARGV[3] .. string.sub(line, #ARGV[2] + 1)) == 0 then
            redis.call('DEL', line)
        end
    end
    return found[1]
";

/// Tells from the answer to `STRLEN` whether a key has another type than a string.
const TYPES_LUA: &str = r"
    local function has_other_type(answer)
        return type(answer) == 'table' and string.find(answer.err, 'WRONGTYPE', 1, true) ~= nil
    end
";

/// Returns for each value 1 if it exists, and otherwise 0. A key of another type than a string is no value. Keys: fence,
/// values; argument: the expected fence.
pub(super) static EXIST: LazyLock<Script> = LazyLock::new(|| fenced(&[TYPES_LUA, EXIST_LUA].concat()));
const EXIST_LUA: &str = r"
    local found = {}
    for index = 2, #KEYS do
        local exists = redis.call('EXISTS', KEYS[index])
        if exists == 1 and has_other_type(redis.pcall('STRLEN', KEYS[index])) then
            exists = 0
        end
        found[index - 1] = exists
    end
    return found
";

/// Returns for each value its length, and its bytes if it is short. The length is -1 if the key has no string. Keys:
/// fence, values; arguments: the expected fence, the length up to which the bytes are wanted.
pub(super) static MEASURE: LazyLock<Script> = LazyLock::new(|| fenced(&[TYPES_LUA, MEASURE_LUA].concat()));
const MEASURE_LUA: &str = r"
    local short, found = tonumber(ARGV[2]), {}
    for index = 2, #KEYS do
        local length, bytes = redis.pcall('STRLEN', KEYS[index]), ''
        if has_other_type(length) then
            length = -1
        elseif type(length) ~= 'number' then
            return redis.error_reply(length.err .. ' (STRLEN)')
        elseif length <= short then
            bytes = redis.call('GET', KEYS[index])
            if not bytes then
                length, bytes = -1, ''
            end
        end
        found[index - 1] = { length, bytes }
    end
    return found
";
