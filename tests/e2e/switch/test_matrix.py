"""Injects each fault at each step of the switch and of the way back, behind three Sentinels and under writes.

Redis evicts keys until the way back begins. `.ci/run` takes one cell for each step, and SWITCH_CELLS=all takes all.
"""

import os
import random
import threading
from contextlib import suppress

import pytest
from contents import assert_equal, contents, takes_writes
from harness import Client, until
from proxy import Proxy, nth
from sentinels import Group

STEPS = ["copy", "follow", "verify", "fence", "complete", "completed", "back_stop", "back_copy", "back_compare"]
FAULTS = ["failover", "sentinel_failover", "killed_source", "killed_tool", "killed_target"]


def cells():
    if os.environ.get("SWITCH_CELLS") == "all":
        return [(product, step, fault) for product in ["redis8", "valkey"] for step in STEPS for fault in FAULTS]
    draw = random.Random(os.environ.get("EMBERKEEP_SEED", "1"))
    faults = draw.sample(FAULTS, len(FAULTS)) * 2
    return [(draw.choice(["redis8", "valkey"]), step, fault) for step, fault in zip(STEPS, faults, strict=False)]


class Writer(threading.Thread):
    """Appends numbers to a list and fills a cache, wherever `find` connects it. Like most clients, it stays until it gets an error."""

    def __init__(self, find):
        super().__init__(daemon=True)
        self.find, self.acknowledged, self.stopped = find, [], threading.Event()
        self.start()

    def run(self):
        client, number = None, 0
        while not self.stopped.wait(0.01):
            number, last, client = number + 1, client, None
            with suppress(OSError):
                last = last or self.find()
                if isinstance(last(f"SET cache:{number} {'x' * 500} EX 9000; RPUSH numbers {number}"), int):
                    self.acknowledged.append(str(number))
                    client = last

    def advances(self):
        count = len(self.acknowledged)
        until(lambda: len(self.acknowledged) > count + 20)

    def stop(self):
        self.stopped.set()
        self.join()


class Switch:
    def __init__(self, site, product):
        self.site, self.old = site, Group(site, product, "maxmemory-policy volatile-lru")
        self.new = site.emberkeep("--requirepass pw")
        site.env["EMBERKEEP_KEY"], self.proxy = "pw", Proxy(self.new)
        source = self.old.settle()
        # Fill the backlog, and then leave no room for another key.
        source.ok(f"SET filler {'x' * 100000}; " * 12 + "DEL filler")
        source.ok("""EVAL "for i = 1, 1500 do redis.call('set', 'warm:' .. i, string.rep('x', 1000), 'ex', 9000) end" 0""")
        self.writer = Writer(lambda: (client := Client(self.old.primary().port)) and client("AUTH pw") and client)
        self.follower, self.evicted = None, set()
        # The used memory includes buffers that Redis frees soon, so the first limit may evict nothing.
        until(lambda: self.lower_limit(source) > 100)

    def lower_limit(self, source):
        """Returns the number of warm keys that are evicted by now."""
        info = dict(line.split(":", 1) for line in source("INFO memory").split("\r\n") if ":" in line)
        for node in self.old.nodes:
            self.old.client(node).ok(f"CONFIG SET maxmemory {int(info['used_memory']) - 200000}")
        self.writer.advances()
        self.evicted = {f"warm:{number}" for number in range(1, 1501)} - set(source("KEYS warm:*"))
        return len(self.evicted)

    def target(self):
        return self.old.client(self.new)

    def step(self, flags):
        return self.site.tool(self.old, self.proxy, flags)

    def back(self, flags):
        return self.site.run(f"emberkeep go-back --from {self.proxy.url} --to {self.old.url} {flags}")

    def strike(self, fault, tool):
        primary = self.old.primary()
        if fault == "failover":
            assert self.old.client(primary)("FAILOVER") == "OK"
            until(lambda: self.old.client(primary)("ROLE")[0] == "slave")
        elif fault == "sentinel_failover":
            self.old.promote()
        elif fault == "killed_source":
            primary.kill()
        elif fault == "killed_tool":
            tool.kill()
        else:
            self.new.kill().start().client()
        self.proxy.released.set()

    def assert_outcome_is_as_reported(self, cut_over):
        """Waits for a cut-over to end, and checks its report against the side that takes writes."""
        code, output, is_open = cut_over.child.wait(120), cut_over.output(), takes_writes(self.target())
        assert not (is_open and self.old.takes_writes()), output
        if code == 0:
            assert is_open, output
        elif "there was no cut-over" in output:
            assert not is_open, output
            if "may still refuse" not in output:
                until(self.old.takes_writes)

    def finish(self):
        """Does what the tool advises, until the cut-over succeeds."""

        def is_done():
            if self.follower.child.poll() not in (None, 0):
                self.follower = self.step("--follow --recopy" if "--recopy replaces" in self.follower.output() else "--follow")
            self.assert_outcome_is_as_reported(cut_over := self.step("--cut-over"))
            return cut_over.child.returncode == 0

        until(is_done)

    def restart_source(self):
        self.old.settle()
        for node in set(self.old.nodes) - set(self.old.running()):
            node.start()
        return self.old.settle()


def switch_with_fault(switch, step, fault):
    proxy = switch.proxy
    if step == "copy":
        proxy.hold(lambda request: b"warm:" in request)
    tool = switch.follower = switch.step("--follow")
    if step != "copy":
        tool.says("following")
        warm = switch.old.settle()("KEYS warm:*")
        switch.old.settle().ok("""EVAL "for i = 1, 100 do redis.call('set', 'more:' .. i, string.rep('x', 1000), 'ex', 9000) end" 0; WAIT 2 0""")
        switch.evicted |= set(warm) - set(switch.old.settle()("WAIT 2 0; KEYS warm:*"))
    if step == "verify":
        proxy.hold(lambda request: b"$4\r\nTYPE" in request)
        tool = switch.step("--verify")
    elif step in ("fence", "complete", "completed"):
        switch.step("--verify").ends(0)
        if step == "fence":
            proxy.hold(lambda request: b"FUNCTION" in request and "fencing" in tool.output())
        else:
            proxy.hold(lambda request: b"COMPLETE" in request, reply=step == "completed")
        tool = switch.step("--cut-over --max-pause 30s")
    assert step == "follow" or proxy.reached.wait(60)
    switch.strike(fault, tool)
    if step == "verify":
        assert tool.child.wait(120) != 1, "--verify reported a difference in equal data"
    elif tool is not switch.follower:
        switch.assert_outcome_is_as_reported(tool)
    switch.finish()
    source = switch.restart_source()
    switch.step("--cut-over").ends(0)
    switch.writer.stop()
    target = switch.target()
    assert takes_writes(target) and not switch.old.takes_writes()
    kept, numbers = source("LRANGE numbers 0 -1"), target("LRANGE numbers 0 -1")
    assert numbers[: len(kept)] == kept and len(set(numbers)) == len(numbers)
    if fault in ("killed_tool", "killed_target"):
        assert set(switch.writer.acknowledged) <= set(numbers)
    source.ok("CONFIG SET maxmemory 0")
    theirs, ours = ({key: value for key, value in contents(side).items() if key != (0, "numbers")} for side in [source, target])
    assert_equal(theirs, {key: value for key, value in ours.items() if key in theirs})
    # A fenced source still evicts, for example to make room for a replica, but the earlier evictions must have arrived.
    assert len(switch.evicted) > 50 and not switch.evicted & {key for _, key in ours}


def go_back_with_fault(switch, step, fault):
    switch.follower = switch.step("--follow").says("following")
    switch.finish()
    switch.writer.find = switch.target
    switch.writer.advances()
    for node in switch.old.nodes:
        switch.old.client(node).ok("CONFIG SET maxmemory 64mb")
    if step == "back_stop":
        switch.proxy.hold(lambda request: b"STOP" in request, reply=True)
        tool = switch.back("--stop-writes")
    else:
        switch.back("--stop-writes").ends(0)
        switch.proxy.hold(nth(3, b"SCAN") if step == "back_copy" else lambda request: b"SCAN" in request and b"$3\r\n200" in request)
        tool = switch.back("--copy")
    assert switch.proxy.reached.wait(60)
    switch.writer.stop()
    switch.strike(fault, tool)
    # A single node has no successor at which the copy could continue.
    if (step, fault) == ("back_copy", "killed_target"):
        tool.ends(5, "refuses writes too: repeat --copy")
        assert not switch.old.takes_writes()
    elif fault != "killed_tool":
        tool.ends(0)
    if step == "back_stop" or tool.child.returncode != 0:
        switch.old.settle()
        switch.back("--copy").ends(0)
    source, target = switch.restart_source(), switch.target()
    assert takes_writes(source) and not takes_writes(target)
    assert source("LRANGE numbers 0 -1") == switch.writer.acknowledged
    assert_equal(contents(source), contents(target))


@pytest.mark.parametrize(("product", "step", "fault"), cells())
def test_after_a_fault_only_one_side_takes_writes_and_it_has_the_data_of_the_other(site, product, step, fault):
    switch = Switch(site, product)
    try:
        (go_back_with_fault if step.startswith("back") else switch_with_fault)(switch, step, fault)
    finally:
        switch.writer.stopped.set()
