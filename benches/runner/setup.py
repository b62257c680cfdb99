"""The options of a run, the tools that it needs, and the configuration of its servers."""

import os
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
VALKEY = TARGET / "tools/valkey9/bin"
TOOLS = TARGET / "tools/benchmarks"
HAPROXY = Path("/usr/sbin/haproxy")
# zstd has the version that the server links.
PACKAGES = "etcd=3.4.16 wrk zstd=1.5.7"


class Failed(Exception):
    """A measurement is invalid, and must not be reported."""


@dataclass(frozen=True)
class Options:
    binary: Path
    # Another build of Emberkeep, which replaces Valkey and etcd.
    against: Path | None
    # The build that runs `emberkeep bench` for both sides.
    generator: Path
    rounds: int
    seconds: float


@dataclass(frozen=True)
class Setup:
    # `None`: no persistence.
    fsync: Literal["always", "interval"] | None
    nodes: int = 1
    # `haproxy`: both sides are Emberkeep. Our clients use the primary port of a follower, and theirs HAProxy before the primary.
    peer: Literal["valkey", "etcd", "haproxy"] = "valkey"
    # `None`: the server's default.
    min_gain: int | None = None


def install_tools() -> None:
    """Installs missing tools from conda-forge. Valkey is shared with the checks in `.ci`."""
    script = f"source .ci/tools.sh; conda_tools valkey9; install_once {TOOLS.name} '{PACKAGES}' from_conda"
    subprocess.run(["bash", "-ec", script], cwd=ROOT, env=os.environ | {"CARGO_TARGET_DIR": str(TARGET)}, check=True)


def output_of(*command: object) -> str:
    done = subprocess.run([str(word) for word in command], capture_output=True, text=True, timeout=600, check=False)
    if done.returncode != 0:
        raise Failed(f"{command[0]} exited with {done.returncode}: {done.stderr[-500:]}{done.stdout[-500:]}")
    return done.stdout
