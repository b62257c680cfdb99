"""Checks that a client which openapi-python-client generates from /openapi.json works, on a single node and on a cluster.

python generated_client.py <the emberkeep binary>

It needs the Python of an environment with that generator.
"""

import json
import sys
from collections.abc import Iterator
from importlib import import_module
from io import BytesIO
from pathlib import Path
from typing import Any

from harness import Site, request, until

KEY = "0123456789abcdef0123"


def undeclared(reply: Any) -> Iterator[str]:
    """Yields the fields of a reply that its schema lacks. A model without declared fields is a map, and may have any."""
    if isinstance(reply, list):
        for item in reply:
            yield from undeclared(item)
    declared = [field.name for field in getattr(reply, "__attrs_attrs__", []) if field.name != "additional_properties"]
    others = getattr(reply, "additional_properties", {})
    if declared:
        yield from (f"{type(reply).__name__}.{name}" for name in others)
    for value in [*(getattr(reply, name) for name in declared), *others.values()]:
        yield from undeclared(value)


class Api:
    """Calls the generated operations on one node, by their module and name."""

    def __init__(self, port: int) -> None:
        self.client = import_module("generated").AuthenticatedClient(f"http://127.0.0.1:{port}", KEY, raise_on_unexpected_status=True)

    def send(self, operation: str, **arguments: object) -> Any:
        return import_module(f"generated.api.{operation}").sync_detailed(client=self.client, **arguments)

    def __call__(self, operation: str, **arguments: object) -> Any:
        """Returns the parsed reply of a successful call. It repeats the call after the errors that an election causes."""
        reply = until(lambda: sent if (sent := self.send(operation, **arguments)).status_code not in (503, 504) else None, operation)
        assert reply.status_code < 300, (operation, reply)
        assert not (fields := set(undeclared(reply.parsed))), f"the schemas lack {fields}"
        return reply.parsed


def generate(site: Site, port: int) -> Any:
    """Generates the package `generated`, and returns the document."""
    document = request("127.0.0.1", port, "GET", "/openapi.json", None, {}, 60)[1]
    (site.path / "openapi.json").write_bytes(document)
    # The hooks only format the code.
    (site.path / "config.json").write_text('{"post_hooks": []}')
    flags = "--path openapi.json --config config.json --meta none --output-path generated --fail-on-warning"
    site.run([sys.executable, "-m", "openapi_python_client", "generate", *flags.split()]).ends(0, seconds=600)
    sys.path.insert(0, str(site.path))
    return json.loads(document)


def check_keys(api: Api) -> None:
    models, types = import_module("generated.models"), import_module("generated.types")
    for value in (b"hello", bytes(range(256)) * 100):
        api("keys.put_value", key="cart/1 é", body=types.File(BytesIO(value)), ttl="1h")
        assert api("keys.get_value", key="cart/1 é").payload.read() == value
    assert api.send("keys.delete_key", key="cart/1 é", if_match='"1"').parsed.code == "precondition-failed"
    assert [entry.key for entry in api("keys.list_keys", prefix="cart/").keys] == ["cart/1 é"]
    api("keys.delete_key", key="cart/1 é")
    assert api.send("keys.get_value", key="cart/1 é").parsed.code == "key-not-found"
    assert api("keys.explain_key", key="cart/1 é").state == "deleted"
    assert int(api("keys.increment", key="visits", by=5)) == 5
    batch = models.Batch([models.Operation(models.OperationOp.GET, key="visits")])
    assert api("keys.run_batch", body=batch).results[0].value == "5"
    assert json.load(api("keys.get_value", key="queue").payload)["elements"] == [{"value": "job"}]
    api("simple.set_from_json", body=models.SetRequest(key="name", value="Ada"))
    assert api("simple.get_by_query", key="name").payload.read() == b"Ada"
    assert api("simple.delete_by_query", key="name").deleted
    assert api("simple.save").keys == api("simple.load").keys == 2


def check_administration(api: Api) -> None:
    models = import_module("generated.models")
    assert api("administration.change_config", body=models.ConfigChange(eviction="lru")).eviction == "lru"
    assert api("administration.take_snapshot").entries >= 2
    assert api("administration.create_api_key", body=models.ApiKeyRequest("shop", models.ApiKeyRequestRole.READ)).key.startswith("ek_")
    assert [key.name for key in api("administration.list_api_keys").keys] == ["shop"]
    assert api("administration.revoke_api_key", name="shop").revoked == "shop"
    assert api("cluster.upgrade_format", to=5).format_version == 5


def check_reports(api: Api, document: Any) -> None:
    """Calls each GET that has no parameters."""
    reports = [path["get"] for path in document["paths"].values() if "get" in path and not path["get"]["parameters"]]
    assert len(reports) > 15
    for report in reports:
        assert api(f"{report['tags'][0]}.{report['operationId']}") is not None


def check_cluster(site: Site, document: Any) -> None:
    """Uses a set of three members, and a second set of one."""
    ports = [site.port() for _ in range(4)]
    urls = [f"http://127.0.0.1:{port}" for port in ports]
    flags = [f"--peers {','.join(url for url in urls[:3] if url != own)}" for own in urls[:3]]
    flags.append(f"--join {urls[0]} --allow-unreplicated")
    for node in [site.emberkeep(f"{own} --zone east --election-timeout 4s", port) for own, port in zip(flags, ports, strict=True)]:
        node.says("listening on")
    api = Api(ports[0])
    until(lambda: (cluster := api("cluster.get_cluster_status").cluster) and len(cluster.sets) == 2, "the second set")
    assert api("cluster.set_weight", number=2, weight=2).weight == 2
    for port in ports:
        check_reports(Api(port), document)


def main() -> None:
    with Site(Path(sys.argv[1])) as site:
        site.env |= {"EMBERKEEP_ADMIN_KEY": KEY, "EMBERKEEP_PEER_KEY": KEY[::-1]}
        server = site.emberkeep(http=(port := site.port())).says("listening on")
        server.client().ok(f"AUTH {KEY}; RPUSH queue job")
        document, api = generate(site, port), Api(port)
        check_keys(api)
        check_administration(api)
        check_reports(api, document)
        check_cluster(site, document)


if __name__ == "__main__":
    main()
