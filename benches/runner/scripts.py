"""The Lua scripts under measurement."""

from .loads import Commands

RATE_LIMITER = Commands(
    "1 user:# 60",
    script="local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('expire', KEYS[1], ARGV[1]) end return n",
)

JOB_QUEUE = Commands(
    "4 id waiting active events user:#",
    script="""local id = redis.call('incr', KEYS[1])
    redis.call('hset', 'job:' .. id, 'data', cjson.encode({id = id, user = ARGV[1]}), 'attempts', 0)
    redis.call('lpush', KEYS[2], id)
    redis.call('xadd', KEYS[4], 'maxlen', '~', 10000, '*', 'event', 'added', 'id', id)
    local taken = redis.call('rpop', KEYS[2])
    redis.call('zadd', KEYS[3], id, taken)
    return redis.call('hgetall', 'job:' .. taken)""",
)
