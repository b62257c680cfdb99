#!/usr/bin/python3 -B
"""Applies deploy/kubernetes to a real control plane, and checks what its controllers and its scheduler do with the pods.

It needs root, PyYAML, etcd and the programs of Kubernetes, and moves into a network namespace of its own. No container runs: this program
takes the place of the kubelets, the provisioner of volumes and KEDA. kubernetes.py runs the servers of the manifest.
"""

import json
import os
import secrets
import ssl
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import yaml  # type: ignore[import-untyped]
from harness import Site, poll, until

Object = dict[str, Any]

MANIFESTS = Path(__file__).resolve().parents[2] / "deploy/kubernetes"
SERVER = "https://localhost:6443"
CORE = "/api/v1/namespaces/default"
SET = "statefulset/emberkeep-set"
METRICS = "external.metrics.k8s.io"
PATIENCE = 300


class ControlPlane:
    """Runs the control plane, with 15 machines in three zones. Scheduled pods are ready, unless they are in `unready`."""

    def __init__(self, site: Site) -> None:
        self.site, self.token = site, secrets.token_hex(16)
        self.unready: set[str] = set()
        site.create_certificate()
        self.tls = ssl.create_default_context(cafile=site.path / "cert.pem")
        (site.path / "tokens").write_text(f"{self.token},admin,admin,system:masters\n")
        self.kubectl(f"config set-cluster test --server={SERVER} --certificate-authority=cert.pem")
        self.kubectl(f"config set-credentials admin --token={self.token}")
        self.kubectl("config set-context test --cluster=test --user=admin")
        self.kubectl("config use-context test")
        site.run("etcd")
        site.run(
            "kube-apiserver --etcd-servers=http://127.0.0.1:2379 --bind-address=127.0.0.1 --advertise-address=127.0.0.1"
            " --endpoint-reconciler-type=none --service-cluster-ip-range=10.96.0.0/24 --tls-cert-file=cert.pem --tls-private-key-file=key.pem"
            " --token-auth-file=tokens --authorization-mode=RBAC --disable-admission-plugins=TaintNodesByCondition"
            f" --service-account-issuer={SERVER} --service-account-key-file=cert.pem --service-account-signing-key-file=key.pem"
        )
        until(lambda: self.call("GET", CORE), "the API server", PATIENCE)
        common = "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0"
        site.run(f"kube-scheduler {common}")
        site.run(
            f"kube-controller-manager {common} --use-service-account-credentials"
            " --controllers=statefulset,disruption,serviceaccount,persistentvolume-binder,horizontalpodautoscaling,resourcequota"
            " --horizontal-pod-autoscaler-sync-period=2s --horizontal-pod-autoscaler-downscale-stabilization=5s"
        )
        for number in range(15):
            name = f"{number % 3}-{number}"
            labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": name[0]}
            capacity = {"cpu": "4", "memory": "16Gi", "pods": "100"}
            self.call("POST", "/api/v1/nodes", {"metadata": {"name": name, "labels": labels}, "status": {"capacity": capacity}})
            volume = {"capacity": {"storage": "10Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/unused"}}
            self.create("/api/v1/persistentvolumes", name, volume)
        until(lambda: self.call("GET", f"{CORE}/serviceaccounts/default"), "the controllers", PATIENCE)

    def call(self, method: str, path: str, body: Object | None = None) -> Any:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        request = urllib.request.Request(SERVER + path, json.dumps(body).encode() if body else None, headers, method=method)
        with urllib.request.urlopen(request, context=self.tls, timeout=60) as reply:
            return json.load(reply)

    def create(self, path: str, name: str, spec: Object) -> None:
        self.call("POST", path, {"metadata": {"name": name}, "spec": spec})

    def error_of(self, line: str, *more: object) -> str:
        """Runs kubectl, and returns its error or warning, if any."""
        command = ["kubectl", "--kubeconfig=kubeconfig", "--cache-dir=cache", "--warnings-as-errors", *line.split(), *map(str, more)]
        done = subprocess.run(command, cwd=self.site.path, capture_output=True, text=True, check=False)
        return f"exit code {done.returncode}: {done.stderr}" if done.returncode else ""

    def kubectl(self, line: str, *more: object) -> None:
        error = self.error_of(line, *more)
        assert not error, f"kubectl {line}: {error}"

    def pods(self) -> list[Object]:
        """Returns the pods of the replica sets, in the order of their numbers."""
        pods = self.call("GET", f"{CORE}/pods?labelSelector=app.kubernetes.io/name=emberkeep-set")["items"]
        return sorted(pods, key=lambda pod: int(pod["metadata"]["labels"]["apps.kubernetes.io/pod-index"]))

    def has_ready(self, count: int) -> bool:
        return [is_ready(pod) for pod in self.pods()] == [True] * count

    def has_event(self, reason: str, text: str) -> bool:
        return any(text in event["message"] for event in self.call("GET", f"{CORE}/events?fieldSelector=reason={reason}")["items"])

    def act_as_kubelets(self) -> None:
        for pod in self.call("GET", f"{CORE}/pods")["items"]:
            name = pod["metadata"]["name"]
            if "deletionTimestamp" in pod["metadata"]:
                self.call("DELETE", f"{CORE}/pods/{name}?gracePeriodSeconds=0")
            elif "nodeName" in pod["spec"] and is_ready(pod) == (name in self.unready):
                ready = {"type": "Ready", "status": str(name not in self.unready), "lastTransitionTime": time.strftime("%FT%TZ", time.gmtime())}
                self.call("PATCH", f"{CORE}/pods/{name}/status", {"status": {"phase": "Running", "conditions": [ready]}})
        time.sleep(1)

    def wait(self, condition: Callable[[], object], what: str) -> None:
        if not poll(condition, PATIENCE, self.act_as_kubelets):
            events = self.call("GET", f"{CORE}/events?fieldSelector=type=Warning")["items"]
            raise AssertionError(f"timed out waiting for {what}; the warnings are: {[event['message'] for event in events]}")


class Metric(BaseHTTPRequestHandler):
    """Serves the number of wanted nodes as an external metric, as KEDA does."""

    wanted = 3

    def do_GET(self) -> None:
        values = {"kind": "ExternalMetricValueList", "apiVersion": f"{METRICS}/v1beta1", "items": [{"value": str(self.wanted)}]}
        resources = {"kind": "APIResourceList", "groupVersion": f"{METRICS}/v1beta1", "resources": [{"name": "wanted"}]}
        self.send_response(200 if METRICS in self.path else 404)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(values if "/namespaces/" in self.path else resources).encode())

    def log_message(self, *_: object) -> None:
        pass


def is_ready(pod: Object) -> bool:
    return any((each["type"], each["status"]) == ("Ready", "True") for each in pod["status"].get("conditions", []))


def check_apply(plane: ControlPlane) -> None:
    """The manifests pass strict validation and the restricted security policy, and their pods are scheduled."""
    plane.kubectl("label namespace default pod-security.kubernetes.io/enforce=restricted")
    for name in ["guards", "replica-set", "emberkeep"]:
        plane.kubectl("apply --validate=strict -f", MANIFESTS / f"{name}.yaml")
    plane.wait(lambda: plane.has_ready(3) and is_ready(plane.call("GET", f"{CORE}/pods/emberkeep-0")), "the pods")
    plane.kubectl("scale statefulset/emberkeep --replicas=0")


def check_update(plane: ControlPlane) -> None:
    """Neither an update nor a drain stops a pod while another is unready. The update then continues, with pauses."""
    old = {pod["metadata"]["uid"] for pod in plane.pods()}

    def remaining() -> int:
        return sum(pod["metadata"]["uid"] in old and "deletionTimestamp" not in pod["metadata"] for pod in plane.pods())

    def allowed_disruptions() -> int:
        return int(plane.call("GET", "/apis/policy/v1/poddisruptionbudgets")["items"][0]["status"]["disruptionsAllowed"])

    plane.wait(lambda: allowed_disruptions() == 1, "the budget to allow a drain")
    plane.unready.add("emberkeep-set-0")
    plane.wait(lambda: allowed_disruptions() == 0, "the budget to refuse a drain")
    plane.kubectl(f"rollout restart {SET}")
    plane.wait(lambda: remaining() < 3 or plane.has_event("FailedDelete", "until emberkeep-set-0 is ready"), "the update to begin")
    assert remaining() == 3, "the update has cost the quorum"
    plane.unready.clear()
    begun = time.monotonic()
    plane.wait(lambda: remaining() == 0 and plane.has_ready(3), "the update to end")
    assert time.monotonic() - begun > 2 * 44, "the update has ignored minReadySeconds"


def check_manual_scaling(plane: ControlPlane) -> None:
    """A part of a set is refused, and so are two new sets at once."""
    for count, refusal in [(2, "a multiple of 3"), (9, "3 pods at a time")]:
        assert refusal in plane.error_of(f"scale {SET} --replicas={count}")
        assert refusal in plane.error_of(f"patch {SET} -p", json.dumps({"spec": {"replicas": count}}))


def start_autoscaler(plane: ControlPlane) -> None:
    """Creates the autoscaler that KEDA derives from autoscale.yaml, with a shorter period."""
    tls, server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ThreadingHTTPServer(("127.0.0.1", 443), Metric)
    tls.load_cert_chain(plane.site.path / "cert.pem", plane.site.path / "key.pem")
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    plane.create(f"{CORE}/services", "metrics", {"type": "ExternalName", "externalName": "localhost"})
    api = {"group": METRICS, "version": "v1beta1", "groupPriorityMinimum": 100, "versionPriority": 100, "insecureSkipTLSVerify": True}
    api["service"] = {"name": "metrics", "namespace": "default"}
    plane.create("/apis/apiregistration.k8s.io/v1/apiservices", f"v1beta1.{METRICS}", api)

    scaled = yaml.safe_load((MANIFESTS / "autoscale.yaml").read_text())["spec"]
    behavior, [trigger] = scaled["advanced"]["horizontalPodAutoscalerConfig"]["behavior"], scaled["triggers"]
    behavior["scaleUp"]["policies"][0]["periodSeconds"] = 30
    target = {"type": trigger["metricType"], "averageValue": trigger["metadata"]["threshold"]}
    autoscaler = {
        "scaleTargetRef": scaled["scaleTargetRef"],
        "minReplicas": scaled["minReplicaCount"],
        "maxReplicas": scaled["maxReplicaCount"],
        "behavior": behavior,
        "metrics": [{"type": "External", "external": {"metric": {"name": "wanted"}, "target": target}}],
    }
    plane.create("/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers", "emberkeep-set", autoscaler)


def check_autoscaling(plane: ControlPlane) -> None:
    """The autoscaler reaches 12 pods after a quota has held it at 11, each set has three zones, and the cluster shrinks again."""
    plane.kubectl("create quota pods --hard=pods=11")
    plane.wait(lambda: "used" in plane.call("GET", f"{CORE}/resourcequotas/pods")["status"], "the quota to take effect")
    Metric.wanted = 12
    start_autoscaler(plane)
    plane.wait(lambda: plane.has_ready(11) and plane.has_event("FailedRescale", "New size: 11"), "the refusal of 11 pods")
    plane.kubectl("delete quota pods")
    # After many failures, the controller would wait for up to 17 minutes.
    plane.kubectl(f"annotate {SET} retry=now")
    plane.wait(lambda: plane.has_ready(12), "12 pods")
    zones = [pod["spec"]["nodeName"][0] for pod in plane.pods()]
    assert all(len(set(zones[first : first + 3])) == 3 for first in range(0, 12, 3)), f"a set lacks a zone: {zones}"
    Metric.wanted = 6
    plane.wait(lambda: plane.has_ready(6), "6 pods")


def check_recreation(plane: ControlPlane) -> None:
    """A StatefulSet of several sets can be created again at its size, as for larger volumes."""
    path = "/apis/apps/v1/namespaces/default/statefulsets"
    spec = plane.call("GET", f"{path}/emberkeep-set")["spec"]
    assert spec["replicas"] > 3
    plane.kubectl(f"delete {SET}")
    plane.create(path, "emberkeep-set", spec)


def main() -> None:
    if os.getpid() != 1:
        os.execvp("unshare", ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", *sys.argv])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with Site(Path(__file__)) as site:
        plane = ControlPlane(site)
        for check in [check_apply, check_update, check_manual_scaling, check_autoscaling, check_recreation]:
            check(plane)
            print("passed:", check.__doc__, flush=True)


if __name__ == "__main__":
    main()
