"""Compares permissions with Valkey, and the replies to the commands of Redis 8 with Redis 8."""

import os
import random

SEED = int(os.environ.get("EMBERKEEP_SEED", "1"))
# K is a key or a channel, and D a database. Other commands get as many K as they need.
FORMS = """set K v;set K v get;bitfield K get u8 0;bitfield K set u8 0 1;sort K;sort K store K;select D;swapdb D D;move K D;copy K K;copy K K db D
eval x 2 K K;eval x 0;evalsha x 1 K;eval_ro x 1 K;evalsha_ro x 1 K;fcall x 1 K;fcall_ro x 1 K;msetex 2 K v K v;mset K v K v;msetnx K v K v
lmpop 2 K K left;blmpop 1 2 K K left;zmpop 2 K K min;bzmpop 1 2 K K min;sintercard 2 K K;zintercard 2 K K;zdiff 2 K K;zinter 2 K K
zunion 2 K K;zdiffstore K 2 K K;zinterstore K 2 K K;zunionstore K 2 K K;xread streams K K 0 0;xreadgroup group g c streams K >
georadius K 0 0 1 m store K;georadius K 0 0 1 m;georadiusbymember K m 1 m storedist K;migrate h 0 K 0 1;migrate h 0  0 1 keys K K"""
NAMES = ["a", "ab", "b", "c", "a*"]


def arities(client):
    return {row[0]: row[1] for command in client("COMMAND") for row in command[9] or [command]}


def test_every_command_has_the_same_acl_categories_and_permissions_as_in_valkey(site):
    both = ours, theirs = site.emberkeep("--fsync never").client(), site.redis("valkey").client()
    arity, categories, draw = arities(theirs), theirs("ACL CAT"), random.Random(SEED)
    shared = sorted(arity.keys() & arities(ours).keys())
    assert ours("ACL CAT") == categories and len(shared) > 300
    assert not {(name, of) for of in categories for name in set(ours("ACL CAT", of)) ^ set(theirs("ACL CAT", of)) if name in shared}
    known = [*arity, *arities(site.redis("redis8").client())]
    assert [name for name in known if ours("ACL SETUSER any nocommands", f"-{name}") != "OK"] == []

    def rules():
        commands = [draw.choice("+-") + draw.choice(["@" + draw.choice(categories), name, name.split("|")[0]]) for name in draw.sample(shared, 8)]
        keys = [draw.choice(["~", "%R~", "%W~", "&"]) + draw.choice(["a*", "b", "[bc]", "?", "a?"]) for _ in range(draw.randrange(6))]
        return [draw.choice(["+@all", "+@all", "-@all"]), *commands, *keys, *draw.sample(["~*", "&*", "db=0,1", "db=1", *["alldbs"] * 4], 2)]

    forms = [form.split(" ") for form in FORMS.replace("\n", ";").split(";")]
    plain = [name for name in shared if all(form[0] != name for form in forms)]
    forms += [(name.split("|") + ["K"] * 9)[: abs(arity[name]) + (arity[name] < 0)] for name in plain]
    users, differences = [site.processes[at].client() for at in (0, 1)], {}
    for _ in range(40):
        given = ["reset", "on", "nopass", *rules(), *(f"({' '.join(rules())})" for _ in range(draw.randrange(2))), "(+eval)"]
        assert [client("ACL SETUSER u", *given) for client in both] + [user("AUTH u x") for user in users] == ["OK"] * 4
        assert ours("ACL LIST")[-1] == theirs("ACL LIST")[-1].replace(" alldbs", "")
        for form in forms:
            words = [{"K": draw.choice(NAMES), "D": draw.choice("012")}.get(word, word) for word in form]
            own, other = (client("ACL DRYRUN u", *words) for client in both)
            assert (users[0]("EVAL 'return redis.acl_check_cmd(unpack(ARGV))' 0", *words) == 1) == (own == "OK")
            # Valkey lets these read databases that the user may not select.
            if words[0] in ("move", "copy", "sync", "cluster") and own != "OK" and "db=" in str(given):
                continue
            if (own == "OK") != (other == "OK"):
                differences[" ".join(form)] = words, given, own, other
            elif words[0] in ("get", "set", "rename", "publish", "zunionstore"):
                replies = [str(user("EVAL 'return redis.call(unpack(ARGV))' 0", *words)) for user in users]
                assert ["ACL failure" in reply for reply in replies] == [own != "OK"] * 2
    assert not differences, "\n".join(map(str, differences.values()))


NEWER = """set K V;set K V C V;set K V C H get;delex K;delex K C V;delex K C H;digest K;get K;ttl K;increx K;increx K byint N B N S T
increx K byfloat F B F S T;bitop O K K K K;bitop O K K;xadd s * f v;xadd s * f v;xadd s R maxlen 5 * f v;xtrim s minid I R
xgroup create s G 0 mkstream;xreadgroup group G c count 2 streams s >;xreadgroup group G d claim 0 streams s >;xack s G I
xdelex s R ids 2 I I;xackdel s G R ids 2 I I;xnack s G M ids 2 I I X;xpending s G;xpending s G - + 99;xrange s - +"""
CHOICES = {
    "K": "a|b|c", "V": "1|hello|7", "C": "ifeq|ifne|ifdeq|ifdne", "H": "9555e8555c62dcfd|9555E8555C62DCFD|0000000000000000", "N": "-3|0|5|x",
    "B": "lbound|ubound", "S": "|saturate", "T": "|persist|ex 9000|ex 5000 enx", "F": "0.5|-2.25|8", "O": "diff|diff1|andor|one", "G": "g|h",
    "R": "|keepref|delref|acked", "M": "silent|fail|fatal", "X": "|force|retrycount 3",
}


def without_times(words, reply):
    if words[0] == "ttl" and reply > 0:
        return round(reply, -3)
    if isinstance(reply, list) and "claim" in words:
        return sorted((entry[:2], entry[3]) for entry in reply[0][1])
    if isinstance(reply, list) and words[0] == "xpending" and len(words) > 3:
        return [(name, owner, idle < 0, count) for name, owner, idle, count in reply]
    return reply


def test_the_commands_of_redis_8_get_the_same_replies_as_from_redis_8(site):
    both, draw, last = [site.emberkeep("--fsync never").client(), site.redis("redis8").client()], random.Random(SEED), 1
    for step in range(20_000):
        form = (draw.choice(NEWER.replace("\n", ";").split(";")) if step % 200 else "flushall").split()
        last += "*" in form
        choices = CHOICES | {"*": str(last), "I": "|".join(map(str, range(max(last - 6, 1), last + 2)))}
        words = " ".join(draw.choice(choices.get(word, word).split("|")) for word in form).split()
        ours, theirs = (without_times(words, client.send(*words)) for client in both)
        assert ours == theirs, words
