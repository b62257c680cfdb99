#!/usr/bin/python3 -B
"""Runs the `console` blocks of each page in one shell, and compares the output of each command with that on the page.

examples.py <the emberkeep binary> <page, relative to the repository>…

In the expected output, `…` stands for any text. The pages use fixed ports, so run this in a private network namespace.
"""

import re
import socket
import sys
from pathlib import Path

from harness import Site, until

ROOT = Path(__file__).resolve().parents[2]
PORTS = [first + node for first in (6379, 7379, 8080) for node in range(3)]


def read_examples(page: Path) -> list[tuple[str, str]]:
    """Returns each command with its expected output."""
    text = "".join(re.findall(r"^```console\n(.*?)^```", page.read_text(), re.MULTILINE | re.DOTALL))
    examples = re.findall(r"^\$ (.*)\n((?:(?!\$ ).*\n)*)", text, re.MULTILINE)
    assert examples, f"{page} has no examples"
    return examples


def require_free_ports() -> None:
    """The examples write to these ports, and kill the process behind one of them."""
    for port in PORTS:
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(("127.0.0.1", port))
            except OSError as error:
                sys.exit(f"the examples need port {port}: {error}")


def check(site: Site, examples: list[tuple[str, str]]) -> None:
    work, programs = site.path / "work", site.path / "bin"
    work.mkdir()
    programs.mkdir()
    (programs / "emberkeep").symlink_to(site.binary)
    site.env = {name: value for name, value in site.env.items() if not name.startswith(("EMBERKEEP_", "REDISCLI_"))}
    # FAKETTY makes redis-cli print replies as it does in a terminal.
    site.env |= {"PATH": f"{programs}:{site.env['PATH']}", "FAKETTY": "1", "TMPDIR": str(site.path)}
    script = "".join(f"{{ {command}\n}} >../{number}.out; echo $? >../{number}.code\n" for number, (command, _) in enumerate(examples))
    (site.path / "script").write_text(script)
    site.run("bash ../script", cwd=work)
    for number, (command, expected) in enumerate(examples):
        print("$", command, flush=True)
        code = int(until((site.path / f"{number}.code").read_text, command, seconds=300))
        output = (site.path / f"{number}.out").read_text().strip()
        assert code == 0, f"exit code {code}: {output}"
        pattern = ".*".join(map(re.escape, expected.strip().split("…")))
        assert re.fullmatch(pattern, output, re.DOTALL), f"expected {expected.strip()!r}, got {output!r}"


def main() -> None:
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    for page in sys.argv[2:]:
        require_free_ports()
        with Site(Path(sys.argv[1]).resolve(strict=True)) as site:
            try:
                check(site, read_examples(ROOT / page))
            except AssertionError:
                for log in site.path.glob("work/*.log"):
                    print(f"-- {log.name}:\n{log.read_text()[-3000:]}")
                raise
        print(f"every example of {page} works")


main()
