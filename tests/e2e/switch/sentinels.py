"""Runs Redis or Valkey behind three Sentinels."""

from conftest import PRODUCTS
from contents import pairs, takes_writes
from harness import Client, until


class Group:
    """Starts a primary and two replicas with append-only files and the password `pw`. Sentinel's periods are short unless `slow` is set."""

    def __init__(self, site, product, conf="", sentinel_conf="", slow=False):
        self.site, self.product, self.nodes, self.sentinels = site, product, [], []
        self.login = "AUTH spw; " if "requirepass" in sentinel_conf else ""
        common = f"requirepass pw\nmasterauth pw\nappendonly yes\nsave ''\nrepl-diskless-sync-delay 0\nrepl-backlog-size 1mb\n{conf}\n"
        for _ in range(3):
            self.nodes.append(self.server(common + (f"replicaof 127.0.0.1 {self.nodes[0].port}" if self.nodes else "")))
        until(lambda: self.client(self.nodes[0])("INFO replication").count("state=online") == 2)
        watch = f"sentinel monitor shop 127.0.0.1 {self.nodes[0].port} 2\nsentinel auth-pass shop pw\n"
        times = "sentinel down-after-milliseconds shop 2000\nsentinel failover-timeout shop 4000\n"
        for _ in range(3):
            self.sentinels.append(sentinel := self.server(watch + times + sentinel_conf, "--sentinel"))
            # A busy machine must not put a Sentinel into TILT mode for 30 s.
            sentinel.client().ok(f"{self.login}SENTINEL DEBUG tilt-trigger 60000" + ("" if slow else " info-period 500 publish-period 500"))
        self.url = self.sentinels[0].url
        site.env["REDISCLI_AUTH"] = "pw"
        self.settle()

    def server(self, conf, flags=""):
        (path := self.site.path / str(port := self.site.port())).mkdir()
        (path / "redis.conf").write_text(f"bind 127.0.0.1\nport {port}\ndir {path}\n{conf}\n")
        return self.site.run(f"{PRODUCTS[self.product]} {path}/redis.conf {flags}", port)

    @staticmethod
    def client(node):
        return until(lambda: (client := Client(node.port)) and client("AUTH pw; PING") == "PONG" and client)

    def ask(self, line, sentinel=0):
        return self.sentinels[sentinel].client()(f"{self.login}SENTINEL {line}")

    def running(self):
        return [node for node in self.nodes if node.child.poll() is None]

    def primary(self):
        port = int(self.ask("GET-MASTER-ADDR-BY-NAME shop")[1])
        return next(node for node in self.nodes if node.port == port)

    def settle(self):
        """Waits until all Sentinels know each other and name one primary, which every other running node follows."""

        def is_settled():
            primary, views = self.primary(), [pairs(self.ask("MASTER shop", number)) for number in range(3)]
            wanted = {"port": str(primary.port), "flags": "master", "num-other-sentinels": "2"}
            roles = {node: self.client(node)("ROLE") for node in self.running()}
            return (
                all(wanted.items() <= view.items() and int(view["num-slaves"]) >= 2 for view in views)
                and roles.pop(primary, [""])[0] == "master"
                and all(role[0] == "slave" and role[2:4] == [primary.port, "connected"] for role in roles.values())
            )

        until(is_settled)
        return self.client(self.primary())

    def promote(self):
        """Returns the new primary as soon as it takes writes. The old one still does."""
        old = self.primary()
        until(lambda: self.ask("FAILOVER shop") == "OK")
        return until(lambda: (new := self.primary()) is not old and new)

    def takes_writes(self):
        return any(takes_writes(self.client(node)) for node in self.running())
