#!/usr/bin/python3 -B
"""Checks that standard tools can use a server with TLS and keys, without any file from this repository.

conventions.py <the emberkeep binary>

schemathesis checks the replies against /openapi.json, and grpcurl uses reflection, health checks and deadlines.
"""

import os
import shlex
import subprocess
import sys
from pathlib import Path

from harness import Site

KEY = "0123456789abcdef0123"
AUTHORIZED = f"-H 'authorization: Bearer {KEY}'"
# Each row has the options of grpcurl, its arguments after the address, and a part of its output.
GRPC_CALLS = [
    ("", "list", "emberkeep.v1.Cache\ngrpc.health.v1.Health"),
    ("", "describe emberkeep.v1.Cache.Watch", "rpc Watch"),
    ("", "describe emberkeep.v1.Nonesuch", "Symbol not found"),
    ("", "grpc.health.v1.Health/Check", '"SERVING"'),
    ("""-d '{"service":"nonesuch"}'""", "grpc.health.v1.Health/Check", "NotFound"),
    ("""-max-time 1 -d '{"service":"emberkeep.v1.Cache"}'""", "grpc.health.v1.Health/Watch", '"SERVING"'),
    ("""-d '{"key":"YQ=="}'""", "emberkeep.v1.Cache/Get", "Unauthenticated"),
    (AUTHORIZED + """ -d '{"key":"YQ==","value":"aGk="}'""", "emberkeep.v1.Cache/Put", '"created": true'),
    (AUTHORIZED + """ -d '{"key":"YQ=="}'""", "emberkeep.v1.Cache/Get", '"aGk="'),
    (AUTHORIZED + " -max-time 1", "emberkeep.v1.Cache/Watch", "DeadlineExceeded"),
]

with Site(Path(sys.argv[1])) as site:
    site.create_certificate()
    site.env["EMBERKEEP_ADMIN_KEY"] = KEY
    server = site.emberkeep("--tls-cert cert.pem --tls-key key.pem --fsync interval", port := site.port()).says("listening on")
    address = f"localhost:{port}"
    for options, call, text in GRPC_CALLS:
        site.run(f"grpcurl -cacert cert.pem {options} {address} {call}").says(text).child.wait()

    # A refusal must reach a client that is still sending its short body.
    for _ in range(30):
        put = site.run(f"curl --http2 --silent --cacert cert.pem -o /dev/null -w %{{http_code}} -X PUT -d 1 https://{address}/v1/keys/a")
        assert put.ends(0).output() == "401"

    # With this --fsync the server founds no replica set, so it contacts none of the addresses that are generated below.
    found = f"https://{address}/cluster/nodes?url=https://{address}"
    site.run(f"curl --silent --cacert cert.pem {AUTHORIZED} -X POST {found}").says("without --fsync").ends(0)

    # The server would wait for a write that has not happened yet, and then reply with 503.
    (site.path / "schemathesis.toml").write_text('[parameters]\n"header.Emberkeep-Min-Seq" = "0"\n')
    # Two operations are excluded: a watch never ends, and new settings would change what the other requests mean.
    schemathesis = f"""schemathesis run https://{address}/openapi.json --tls-verify cert.pem --header 'Authorization: Bearer {KEY}'
        --no-color --exclude-operation-id watch_changes --exclude-operation-id change_config --phases coverage,fuzzing --seed 1
        --max-examples {os.environ.get("OPENAPI_EXAMPLES") or 10} --suppress-health-check all --warnings off --checks
        not_a_server_error,status_code_conformance,content_type_conformance,response_headers_conformance,response_schema_conformance"""
    subprocess.run(shlex.split(schemathesis), cwd=site.path, check=True)
    server.child.terminate()
    server.ends(0)
