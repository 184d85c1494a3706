//! The commands that [`super::CommandGenerator`] draws from.

#[derive(Clone, Copy, Debug)]
pub(super) struct Row {
    /// A command, or the commands of a transaction separated by `;`. `@list` stands for one of two
    /// list keys. `CommandGenerator::fill` replaces the placeholders that start with `$`.
    pub(super) text: &'static str,
    /// The source that replaces `$script`.
    pub(super) script: &'static str,
    pub(super) is_read: bool,
    pub(super) expect: Expect,
    pub(super) captures: Option<Capture>,
}

/// The valid replies. Errors are identified by their code.
#[derive(Clone, Copy, Debug)]
pub(super) enum Expect {
    Success,
    SuccessOr(&'static str),
    Error(&'static str),
}

/// What the generator keeps from a reply for use in later requests.
#[derive(Clone, Copy, Debug)]
pub(super) enum Capture {
    Sha,
    Payload,
    Library,
}

const fn write(text: &'static str) -> Row {
    script(text, "")
}

const fn script(text: &'static str, script: &'static str) -> Row {
    Row { text, script, is_read: false, expect: Expect::Success, captures: None }
}

impl Row {
    const fn read(self) -> Row {
        Row { is_read: true, ..self }
    }

    const fn or(self, error: &'static str) -> Row {
        Row { expect: Expect::SuccessOr(error), ..self }
    }

    const fn fails(self, error: &'static str) -> Row {
        Row { expect: Expect::Error(error), ..self }
    }

    const fn captures(self, what: Capture) -> Row {
        Row { captures: Some(what), ..self }
    }

    pub(super) fn name(&self) -> String {
        self.text.replace("$script", self.script.lines().next().unwrap_or_default())
    }
}

pub(super) const ROWS: &[Row] = &[
    write("HSET @hash $member $value $number $value"),
    write("HINCRBYFLOAT @hash sum $float"),
    write("HDEL @hash $member $member $member"),
    write("HSETEX @hash PX $ms FIELDS 2 $member $value $small $value"),
    write("HSETEX @hash FXX KEEPTTL FIELDS 1 $member $value"),
    write("HPEXPIRE @hash $ms LT FIELDS 3 $member $small sum"),
    write("HGETEX @hash EX 1 FIELDS 2 $member $small"),
    write("HPERSIST @hash FIELDS 2 $member $small"),
    write("HGETDEL @hash FIELDS 2 $member $small"),
    write("HPTTL @hash FIELDS 2 $member $small").read(),
    script("EVAL $script 1 @hash $ms", EXPIRE_ALL_FIELDS),
    write("MSETEX 2 @text $value @text $number PX $ms"),
    write("LPUSH @list $member $value"),
    write("RPUSH @list $member $member $number"),
    write("LINSERT @list BEFORE $member $number"),
    write("LREM @list 2 $member"),
    write("LMOVE @list @list LEFT RIGHT"),
    write("LMPOP 2 @list @list RIGHT COUNT $small"),
    write("LTRIM @list 0 150"),
    write("SADD @set $member $member $number"),
    write("SPOP @set $small"),
    write("SMOVE @set @set $member"),
    write("SUNIONSTORE @set @set @set"),
    write("ZADD @zset $small $member $float $number"),
    write("ZINCRBY @zset $float $member"),
    write("ZPOPMIN @zset $small"),
    write("ZREMRANGEBYRANK @zset 1 $small"),
    write("ZUNIONSTORE @zset 2 @zset @set WEIGHTS 0.3 $float"),
    write("ZRANGESTORE @zset @zset 0 150 REV"),
    write("XADD @stream MAXLEN ~ 40 * $member $value"),
    write("XGROUP CREATE @stream readers 0 MKSTREAM").or("BUSYGROUP"),
    write("XREADGROUP GROUP readers $member COUNT $small STREAMS @stream >").or("NOGROUP"),
    write("XAUTOCLAIM @stream readers $member $small 0 COUNT $small").or("NOGROUP"),
    script("EVAL $script 1 @stream $member", REMOVE_CONSUMER).or("NOGROUP"),
    script("EVAL $script 1 @stream", ACKNOWLEDGE),
    write("XREADGROUP GROUP readers $member COUNT $small CLAIM $small STREAMS @stream >")
        .or("NOGROUP"),
    script("EVAL $script 1 @stream $small", ACKNOWLEDGE_AND_DELETE),
    script("EVAL $script 1 @stream $small", DELETE_OLDEST),
    write("XADD @stream ACKED MAXLEN $small * $member $value"),
    write("XADD @stream DELREF MAXLEN 10 * $member $value"),
    write("SETBIT @bitmap $small 1"),
    write("BITFIELD @bitmap OVERFLOW SAT INCRBY i13 $number $number"),
    write("BITOP XOR @bitmap @bitmap @bitmap"),
    write("PFADD @hll $number $number $member"),
    write("PFMERGE @hll @hll @hll"),
    write("GEOADD @geo $float $float $member"),
    write("GEOSEARCHSTORE @near @geo FROMLONLAT $float $float BYRADIUS 4000 km STOREDIST"),
    write("SORT @list ALPHA LIMIT 0 20 STORE @sorted"),
    write("SORT @set BY nosort LIMIT 0 20 STORE @sorted"),
    write("DUMP $any").read().captures(Capture::Payload),
    write("RESTORE @copy 0 $payload REPLACE"),
    write("COPY $any @copy DB $small REPLACE"),
    write("PEXPIRE $any $ms"),
    write("UNLINK $any"),
    write("SELECT $small; SADD @other $member $number; SPOP @other; SELECT 0"),
    write("SELECT $small; FLUSHDB; SELECT 0"),
    write("SWAPDB $small $small"),
    script("EVAL $script 4 @hash @list @set @zset $number", GROW),
    script("EVAL $script 4 @hash @set @zset @seen", STORE_CHOICES),
    script("EVAL $script 3 $any @copy @seen", STORE_PAYLOAD),
    script("EVAL $script 1 @seen $value", STORE_TIME_AND_CHANCE),
    script("EVAL $script 1 @list $value", FAIL_AFTER_WRITE).fails("ERR"),
    script("EVAL $script 2 @set @list $number", EXCEED_MEMORY).fails("OOM"),
    script("INCR v:undone; DEL @hash; EVAL $script 2 @set @list $number", EXCEED_MEMORY)
        .fails("EXECABORT"),
    // `SRANDMEMBER` exceeds the limit on steps (units of work). Its whole cost is charged up front,
    // so it fails immediately.
    write("INCR v:undone; SADD v:set:0 $member; SRANDMEMBER v:set:0 -9999999999999; DEL @list")
        .fails("EXECABORT"),
    script("EVAL_RO $script 0", "return assert(not redis.call('GET', 'v:undone'))").read(),
    script("SCRIPT LOAD $script", LOADED).captures(Capture::Sha),
    write("EVALSHA $sha 1 @zset write"),
    write("EVALSHA_RO $sha 1 @zset").read(),
    script("FUNCTION LOAD REPLACE $script", LIBRARY).captures(Capture::Library),
    write("FCALL $function 2 @list @seen $value"),
];

const ACKNOWLEDGE: &str = "-- acknowledge
    local oldest = redis.pcall('XPENDING', KEYS[1], 'readers')[2]
    return oldest and redis.call('XACK', KEYS[1], 'readers', oldest)";

const ACKNOWLEDGE_AND_DELETE: &str = "-- acknowledge and delete
    local oldest = redis.pcall('XPENDING', KEYS[1], 'readers')[2]
    local option = ({'KEEPREF', 'DELREF', 'ACKED'})[ARGV[1] % 3 + 1]
    return oldest and redis.call('XACKDEL', KEYS[1], 'readers', option, 'IDS', 1, oldest)[1]";

const DELETE_OLDEST: &str = "-- delete the oldest entry
    local oldest = redis.call('XRANGE', KEYS[1], '-', '+', 'COUNT', 1)[1]
    local option = ({'KEEPREF', 'DELREF', 'ACKED'})[ARGV[1] % 3 + 1]
    return oldest and redis.call('XDELEX', KEYS[1], option, 'IDS', 1, oldest[1])[1]";

/// Sets absolute (wall-clock) expiration times on all fields of a hash.
const EXPIRE_ALL_FIELDS: &str = "-- expire all fields
    local names, ms = redis.call('HKEYS', KEYS[1]), redis.call('TIME')[1] * 1000 + ARGV[1]
    return names[1] and redis.call('HPEXPIREAT', KEYS[1], ms, 'FIELDS', #names, unpack(names))";

const REMOVE_CONSUMER: &str = "-- remove a consumer
    if redis.call('EXISTS', KEYS[1]) == 0 then return end
    return redis.pcall('XGROUP', 'DELCONSUMER', KEYS[1], 'readers', ARGV[1])";

/// Grows a collection past 128 elements, where nodes switch to a different representation.
const GROW: &str = "-- grow
    local key = ARGV[1] % 4 + 1
    for i = 1, 140 do
        local words = ({{'HSET', i, i}, {'RPUSH', i}, {'SADD', i}, {'ZADD', i % 7, i}})[key]
        redis.call(words[1], KEYS[key], unpack(words, 2))
    end
    return redis.call('LTRIM', KEYS[2], 0, 200)";

/// Writes the results of reads whose order or selection is unspecified back into the store. The
/// results must be identical on all nodes, even on a node that restored its state from a snapshot.
const STORE_CHOICES: &str = "-- store choices
    local seen = {
        redis.call('HGETALL', KEYS[1]), redis.call('HRANDFIELD', KEYS[1], 3),
        redis.call('SSCAN', KEYS[2], 0), redis.call('SRANDMEMBER', KEYS[2], -3),
        redis.call('ZRANDMEMBER', KEYS[3], 3), redis.call('SCAN', 0), redis.call('RANDOMKEY'),
    }
    return redis.call('RPUSH', KEYS[4], redis.sha1hex(cmsgpack.pack(seen))),
        redis.call('LTRIM', KEYS[4], -20, -1)";

const STORE_PAYLOAD: &str = "-- store payload
    local payload = redis.call('DUMP', KEYS[1])
    if not payload then return end
    redis.call('RPUSH', KEYS[3], redis.sha1hex(payload))
    return redis.call('RESTORE', KEYS[2], 0, payload, 'REPLACE')";

const STORE_TIME_AND_CHANCE: &str = "-- store time and chance
    local seen = {time = redis.call('TIME'), chance = math.random(1e9), [ARGV[1]] = tostring({})}
    return redis.call('RPUSH', KEYS[1], cjson.encode(seen))";

/// A script that fails after a write. As in Redis, the write is not rolled back.
const FAIL_AFTER_WRITE: &str = "-- fail after a write
    redis.call('LPUSH', KEYS[1], ARGV[1])
    return redis.call('INCR', KEYS[1], 'too many arguments')";

/// A script whose last command exceeds the working memory limit, so its earlier writes are rolled
/// back. This takes far less time than actually filling the memory.
const EXCEED_MEMORY: &str = "-- exceed the memory
    redis.call('SADD', KEYS[1], ARGV[1])
    redis.call('DEL', KEYS[2])
    redis.call('INCR', 'v:undone')
    local word, words = string.rep(string.rep('x', 2^9), 2^9), {}
    for i = 1, 4200 do words[i] = word end
    return redis.call('EXISTS', unpack(words))";

/// `$number` makes each loaded script different, so that a lost `SCRIPT LOAD` is rarely masked by a
/// later load of the same script.
const LOADED: &str = "-- loaded
    return ARGV[1] and redis.call('ZINCRBY', KEYS[1], $number, 'loaded') or 1";

/// The Lua variable `calls` must be reset for every call. If it persisted, a restarted node would
/// have a different value and diverge.
const LIBRARY: &str = "#!lua name=variety
    local calls = $number
    redis.register_function('shuffle', function(keys, args)
        calls = calls + 1
        redis.call('RPUSH', keys[2], calls)
        return redis.call(math.random(2) == 1 and 'LPUSH' or 'RPUSH', keys[1], args[1])
    end)";
