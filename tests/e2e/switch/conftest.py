"""Starts real servers for the steps `switch` and `cut_over`, which set EMBERKEEP, TOOLS and CLIENTS."""

import os
from pathlib import Path

import pytest
from harness import Site

EMBERKEEP, TOOLS, CLIENTS = (Path(os.environ[name]) for name in ["EMBERKEEP", "TOOLS", "CLIENTS"])
PRODUCTS = {"redis7": "/usr/bin/redis-server", "redis8": TOOLS / "redis8/bin/redis-server", "valkey": TOOLS / "valkey9/bin/valkey-server"}


class SwitchSite(Site):
    def redis(self, product, flags=""):
        (self.path / str(port := self.port())).mkdir()
        return self.run(f"{PRODUCTS[product]} --bind 127.0.0.1 --port {port} --dir {port} --save '' --repl-diskless-sync-delay 0 {flags}", port)

    def tool(self, source, target, flags):
        return self.run(f"emberkeep import {source.url} --to {target.url} {flags}")


@pytest.fixture
def site(tmp_path):
    with SwitchSite(EMBERKEEP, tmp_path) as site:
        yield site
        # A fixture does not see the failure of its test, but pytest shows this output only after one.
        site.print_logs()
