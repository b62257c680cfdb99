"""One round of each load generator. An error reply or a missing key raises `Failed`."""

import base64
import json
import math
import shlex
from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal

from .deployment import Deployment
from .results import Sample
from .setup import TOOLS, VALKEY, Failed, output_of

KEYS = 100_000
SMALL = 100
# A round ends early when it has written this much, which bounds the use of the disk.
ROUND_BYTES_MAX = 384 << 20


@dataclass(frozen=True)
class Turn:
    """One side's part of a round."""

    number: int = 0
    seconds: float = 0
    # Requests per second in this side's previous turn.
    rate: float = 0


Load = Callable[[Deployment, Turn], Sample]


def metered(servers: Deployment, generate: Callable[[], Sample]) -> Sample:
    """Adds the CPU time of all nodes per request, and the memory of the primary."""
    before = servers.cpu_us()
    sample = generate()
    if not sample["requests"]:
        raise Failed("no request was answered")
    servers.settle()
    return sample | {"cpu_us": (servers.cpu_us() - before) / sample["requests"], "resident_mib": servers.primary.resident() / 2**20}


@dataclass(frozen=True)
class Strings:
    """GET or SET by `emberkeep bench`."""

    kind: str = "random"
    size: int = SMALL
    keys: int = KEYS
    clients: int = 50
    reads: bool = False
    zipf: bool = False
    # Valkey gets the same load over RESP.
    http: bool = False

    def __call__(self, servers: Deployment, turn: Turn) -> Sample:
        limit = [] if self.reads else ["--requests", ROUND_BYTES_MAX // self.size // servers.setup.nodes]
        return metered(servers, lambda: self.generate(servers, "-d", span(turn.seconds), "--seed", turn.number, *limit))

    def fill(self, servers: Deployment) -> None:
        Strings(self.kind, self.size, self.keys, clients=4 * servers.setup.nodes, reads=True).generate(servers, "--fill", "--requests", 1)

    def generate(self, servers: Deployment, *extra: object) -> Sample:
        node, is_http = servers.primary, self.http and servers.product == "emberkeep"
        flags = ["--url", f"http://127.0.0.1:{node.http_port}" if is_http else f"redis://127.0.0.1:{servers.port}", "--threads", 1]
        flags += ["--values", self.kind, "--size", self.size, "--keys", self.keys, "-c", self.clients, "--read", int(self.reads)]
        flags += ["--zipf", 0.99] if self.zipf else []
        report = json.loads(output_of(servers.options.generator, "bench", "--json", *flags, *extra))
        if missing := report["reads"]["missing"]:
            raise Failed(f"{missing} reads missed")
        latency = report["latency_us"]["all"]
        return {"requests": report["requests"], "rate": report["requests_per_second"]} | {
            f"{name}_ms": latency[name] / 1000 for name in ("p50", "p99")
        }


@dataclass(frozen=True)
class Commands:
    """Any command, by `valkey-benchmark`. In `line`, `#` is a number below `keys`, and `__data__` a value of `size` bytes."""

    line: str
    clients: int = 50
    pipeline: int = 16
    keys: int = KEYS
    size: int = SMALL
    reads: bool = False
    # With a script, `line` holds the arguments of EVALSHA after the hash.
    script: str | None = None

    def __call__(self, servers: Deployment, turn: Turn) -> Sample:
        # `--duration` takes only whole seconds, so the previous rate decides the number of requests.
        requests = turn.rate * turn.seconds
        if not self.reads:
            requests = min(requests, ROUND_BYTES_MAX / self.size)
        batch = self.clients * self.pipeline
        count = batch * max(8, round(requests / batch))
        return metered(servers, lambda: self.generate(servers, "-n", count, "--seed", turn.number + 1))

    def fill(self, servers: Deployment) -> Sample:
        """Sends the command once for each number."""
        return self.generate(servers, "-n", self.keys, "--sequential")

    def generate(self, servers: Deployment, limit: Literal["-n", "--duration"], amount: int, *extra: object) -> Sample:
        words = shlex.split(self.line.replace("#", "__rand_int__"))
        if self.script:
            words = ["EVALSHA", servers.connect().bulk("SCRIPT", "LOAD", self.script).decode(), *words]
        flags = ["-p", servers.port, "-c", self.clients, "-P", self.pipeline, "-r", self.keys, "-d", self.size, limit, amount]
        before = misses(servers)
        output = output_of(VALKEY / "valkey-benchmark", *flags, *extra, "--csv", "--", *words)
        if self.reads and (missing := misses(servers) - before):
            raise Failed(f"{missing} reads missed")
        rate, _mean, _min, _p50, _p95, p99, _max = map(float, output.strip('"\n').split('","')[-7:])
        requests = amount if limit == "-n" else rate * amount
        # Its clock counts milliseconds, so a very short run has an infinite rate.
        return {"requests": requests, "rate": min(rate, 1000 * requests), "p99_ms": p99}


def http_puts(clients: int, servers: Deployment, turn: Turn) -> Sample:
    """Small writes by `wrk`, which can also drive the gateway of etcd. It runs for whole seconds."""
    value = "x" * SMALL
    request = f"'PUT', '/v1/keys/' .. n, {{}}, '{value}'"
    if servers.product == "etcd":
        # Eight digits are valid base64.
        body = json.dumps({"key": "%08d", "value": base64.b64encode(value.encode()).decode()})
        request = f"'POST', '/v3/kv/put', {{}}, string.format('{body}', n)"
    script = servers.dir / "load.lua"
    script.write_text(f"""request = function() local n = math.random({KEYS}) return wrk.format({request}) end
        done = function(summary, latency) print(summary.requests, summary.duration, latency:percentile(99)) end""")

    def generate() -> Sample:
        flags = ["-t", 1, "-c", clients, "-d", math.ceil(turn.seconds), "-s", script]
        output = output_of(TOOLS / "bin/wrk", *flags, f"http://127.0.0.1:{servers.primary.http_port}")
        if "Non-2xx" in output or "Socket errors" in output:
            raise Failed(output)
        requests, micros, p99 = map(float, output.split()[-3:])
        return {"requests": requests, "rate": requests / micros * 1e6, "p99_ms": p99 / 1000}

    return metered(servers, generate)


def misses(servers: Deployment) -> int:
    return int(servers.primary.info("stats")["keyspace_misses"])


def span(seconds: float) -> str:
    return f"{math.ceil(seconds * 1000)}ms"
