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

/// Reads a value, its line and its time to live. Keys: fence, value, line; argument: the expected fence.
pub(super) static READ: LazyLock<Script> = LazyLock::new(|| fenced(READ_LUA));
const READ_LUA: &str = r"
    local value, left = redis.call('GET', KEYS[2]), redis.pcall('PTTL', KEYS[2])
    return { value, redis.call('GET', KEYS[3]), type(left) == 'number' and left or -1 }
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

/// Deletes a value and its line, unless the value has changed. Keys: fence, value, line; arguments: the expected fence
/// and value.
pub(super) static DELETE_IF: LazyLock<Script> = LazyLock::new(|| fenced(DELETE_IF_LUA));
const DELETE_IF_LUA: &str = r"
    if redis.call('GET', KEYS[2]) == ARGV[2] then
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
