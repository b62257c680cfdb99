"""Reads and compares the data of servers. It shares no code with `--verify`."""


def pairs(words):
    return dict(zip(words[::2], words[1::2], strict=True))


def takes_writes(client):
    return client("SET probe 1") == "OK" and client("DEL probe") == 1


def stream(client, key):
    groups = {}
    for group in map(pairs, client.send("XINFO", "GROUPS", key)):
        pending = client.send("XPENDING", key, group["name"], "-", "+", 1000000)
        groups[group["name"]] = (group["last-delivered-id"], [entry[:2] for entry in pending])
    return client.send("XRANGE", key, "-", "+"), groups, pairs(client.send("XINFO", "STREAM", key))["last-generated-id"]


def fields(client, key):
    found = pairs(client.send("HGETALL", key))
    deadlines = client.send("HPEXPIRETIME", key, "FIELDS", len(found), *found) if found else []
    if isinstance(deadlines, str):  # Redis 7.0 lacks the command.
        deadlines = [-1] * len(found)
    return dict(zip(found, zip(found.values(), deadlines, strict=True), strict=True))


def string(client, key):
    """Returns the value without the count that a HyperLogLog caches in its header."""
    value = client.send("GET", key)
    return value[:8] + value[16:] if value and value.startswith("HYLL") else value


READERS = {
    "string": string,
    "list": lambda client, key: client.send("LRANGE", key, 0, -1),
    "set": lambda client, key: set(client.send("SMEMBERS", key)),
    "zset": lambda client, key: {name: float(score) for name, score in pairs(client.send("ZRANGE", key, 0, -1, "WITHSCORES")).items()},
    "hash": fields,
    "stream": stream,
    "none": lambda *_: None,
}


def contents(client):
    """Returns all functions, and all keys with their deadlines. Keys that expire within a minute are left out."""
    found = {library[1]: library[-1] for library in client("FUNCTION LIST WITHCODE")}
    soon = (int(client("TIME")[0]) + 60) * 1000
    for db in reversed(range(16)):
        for key in client(f"SELECT {db}; KEYS *"):
            if (deadline := client.send("PEXPIRETIME", key)) == -1 or deadline > soon:
                found[db, key] = (READERS[client.send("TYPE", key)](client, key), deadline)
    return found


def is_near(one, other):
    """Tests for equality, but lets deadlines differ by under 100 ms: a new primary reports them by its own clock."""
    if isinstance(one, dict) and isinstance(other, dict):
        return one.keys() == other.keys() and all(is_near(one[key], other[key]) for key in one)
    if isinstance(one, tuple) and isinstance(other, tuple):
        return len(one) == len(other) and all(map(is_near, one, other))
    return one == other or isinstance(one, int) and isinstance(other, int) and min(one, other) > 10**12 and abs(one - other) < 100


def assert_equal(one, other):
    differing = [key for key in one.keys() | other.keys() if not is_near(one.get(key), other.get(key))]
    assert not differing, [(key, str(one.get(key))[:200], str(other.get(key))[:200]) for key in differing[:5]]
