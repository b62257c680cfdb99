#!/usr/bin/python3 -B
"""Runs the replica set of deploy/kubernetes/replica-set.yaml as Kubernetes would, and replaces its pods while clients write.

kubernetes.py <the emberkeep binary>

No cluster is needed, but root and PyYAML are. Each pod is a process in the files of the image, with the user, the variables and
the arguments of the manifest, and with a network namespace of its own. A hosts file takes the place of the cluster's DNS. The
program moves into namespaces of its own, so addresses, mounts and processes end with it.

It does not check the schema of the manifest, scheduling, resource limits or the caching of DNS answers.
"""

import itertools
import json
import os
import re
import secrets
import shutil
import subprocess
import sys
import threading
from functools import partial
from pathlib import Path
from typing import Any

import yaml  # type: ignore[import-untyped]
from harness import Client, Process, Site, request, until

Object = dict[str, Any]

MANIFEST = Path("deploy/kubernetes/replica-set.yaml")
SINGLE = Path("deploy/kubernetes/emberkeep.yaml")
NAMESPACE = "shop"
# The head of the manifest asks for this secret.
SECRETS = {"emberkeep-set": {"admin-key": secrets.token_hex(32), "peer-key": secrets.token_hex(32)}}
ADMIN_KEY = SECRETS["emberkeep-set"]["admin-key"]
NETWORK = "10.244.0"
PATIENCE = 60


def run(*command: object) -> None:
    subprocess.run([str(word) for word in command], check=True)


def expand(text: str, variables: dict[str, str]) -> str:
    """Replaces `$(NAME)` as the kubelet does. It would keep an unknown name as text, which is a mistake here."""
    return re.sub(r"\$\$|\$\(([^)]*)\)", lambda found: variables[found[1]] if found[1] else "$", text)


class Manifest:
    """Holds the objects of a file that has one StatefulSet with one container."""

    def __init__(self, path: Path) -> None:
        self.objects: list[Object] = list(yaml.safe_load_all(path.read_text()))
        [stateful] = self.all("StatefulSet")
        self.name: str = stateful["metadata"]["name"]
        self.set: Object = stateful["spec"]
        self.labels: Object = self.set["template"]["metadata"]["labels"]
        self.pod: Object = self.set["template"]["spec"]
        [self.container] = self.pod["containers"]

    def all(self, kind: str) -> list[Object]:
        return [each for each in self.objects if each["kind"] == kind]

    def port(self, port: str | int) -> int:
        """Returns the number of a port that the container declares."""
        [number] = [each["containerPort"] for each in self.container["ports"] if port in (each["name"], each["containerPort"])]
        return int(number)

    def selectors(self) -> list[Object]:
        spread = self.pod.get("topologySpreadConstraints", [])
        apart = self.pod.get("affinity", {}).get("podAntiAffinity", {}).get("requiredDuringSchedulingIgnoredDuringExecution", [])
        return [
            self.set["selector"]["matchLabels"],
            *(service["spec"]["selector"] for service in self.all("Service")),
            *(budget["spec"]["selector"]["matchLabels"] for budget in self.all("PodDisruptionBudget")),
            *(rule["labelSelector"]["matchLabels"] for rule in [*spread, *apart]),
        ]

    def variables(self, pod: str) -> dict[str, str]:
        """Returns the environment of a pod. A value sees only the variables before it in the manifest."""
        fields = {
            "metadata.name": pod,
            "metadata.namespace": NAMESPACE,
            "metadata.labels['topology.kubernetes.io/zone']": f"zone-of-{pod}",
        }
        variables: dict[str, str] = {}
        for each in self.container["env"]:
            match each:
                case {"value": str(text)}:
                    variables[each["name"]] = expand(text, variables)
                case {"valueFrom": {"fieldRef": {"fieldPath": path}}}:
                    variables[each["name"]] = fields[path]
                case {"valueFrom": {"secretKeyRef": {"name": name, "key": key} as reference}}:
                    if key in SECRETS[name] or not reference.get("optional"):
                        variables[each["name"]] = SECRETS[name][key]
                case _:
                    raise AssertionError(f"unknown kind of variable: {each}")
        return variables


def check_objects(manifest: Manifest, single: Manifest) -> None:
    """The objects fit each other, and can share a namespace with those of the single server."""
    for own, other in [(manifest, single), (single, manifest)]:
        for selector in own.selectors():
            assert selector.items() <= own.labels.items(), f"{selector} misses the pods of {own.name}"
            assert not selector.items() <= other.labels.items(), f"{selector} also selects the pods of {other.name}"
    names = [(each["kind"], each["metadata"]["name"]) for each in manifest.objects + single.objects]
    assert len(set(names)) == len(names), f"two objects have the same name: {names}"

    services = {each["metadata"]["name"]: each["spec"] for each in manifest.all("Service")}
    headless = services.pop(manifest.set["serviceName"])
    assert headless["clusterIP"] == "None" and headless["publishNotReadyAddresses"], "pods that are not ready need names too"
    ports = [(each["port"], manifest.port(each["targetPort"])) for each in headless["ports"]]
    assert ports == [(manifest.port(name),) * 2 for name in ["http", "redis"]], "a headless service cannot translate ports"
    [clients] = services.values()
    targets = {each["port"]: manifest.port(each["targetPort"]) for each in clients["ports"]}
    assert targets == {8080: manifest.port("http"), 6379: manifest.port("primary")}, "every pod must take writes on these ports"
    assert not clients.get("publishNotReadyAddresses"), "clients would reach nodes that are not ready"

    [budget] = manifest.all("PodDisruptionBudget")
    assert 0 < budget["spec"]["maxUnavailable"] < manifest.set["replicas"] / 2, "the budget must keep a majority"
    assert manifest.set["podManagementPolicy"] == "Parallel", "the first pod would wait for ever"
    claims = [each["metadata"]["name"] for each in manifest.set["volumeClaimTemplates"]]
    scratch = [each["name"] for each in manifest.pod["volumes"]]
    assert [each["name"] for each in manifest.container["volumeMounts"]] == claims + scratch
    for name in ["securityContext", "automountServiceAccountToken", "enableServiceLinks"]:
        assert manifest.pod[name] == single.pod[name], f"{name} differs from that of the single server"
    for name in ["securityContext", "image"]:
        assert manifest.container[name] == single.container[name], f"{name} differs from that of the single server"


class Cluster:
    """Holds what the pods share: the read-only files of the image, the network and DNS."""

    def __init__(self, site: Site, manifest: Manifest) -> None:
        self.manifest, self.site, self.root = manifest, site, site.path / "image"
        dockerfile = Path("Dockerfile").read_text()
        self.variables = dict(pair.split("=", 1) for line in re.findall(r"(?m)^ENV (.*)", dockerfile) for pair in line.split())
        self.entrypoint: list[str] = json.loads(re.findall(r"(?m)^ENTRYPOINT (.*)", dockerfile)[-1])
        run("deploy/image-root", site.binary, self.root)
        for directory in ["data", "proc"]:
            (self.root / directory).mkdir()
        self.hosts = self.root / "etc/hosts"
        self.hosts.touch()
        run("mount", "--bind", self.hosts, "/etc/hosts")
        # `ip netns` keeps its names in /run.
        run("mount", "-t", "tmpfs", "none", "/run")
        run("ip", "link", "add", "pods", "up", "type", "bridge")
        run("ip", "address", "add", f"{NETWORK}.1/24", "dev", "pods")
        self.addresses = (f"{NETWORK}.{number}" for number in itertools.count(2))
        self.pods = [Pod(self, f"{manifest.name}-{number}") for number in range(manifest.set["replicas"])]

    def publish(self) -> None:
        """Names each pod that has an address, also by the short forms that the search list of a pod completes."""
        lines = ["127.0.0.1 localhost\n"]
        for pod in self.pods:
            short = pod.host.removesuffix(f".{NAMESPACE}.svc")
            if pod.address:
                lines.append(f"{pod.address} {pod.host}.cluster.local {pod.host} {short}.{NAMESPACE} {short}\n")
        self.hosts.write_text("".join(lines))

    def primary(self, asked: "Pod") -> "Pod | None":
        """Returns the pod that a Sentinel client is sent to, if that pod takes a write."""
        match redis(asked.host, self.manifest.port("redis"), "SENTINEL get-master-addr-by-name mymaster"):
            case [host, port] if redis(host, int(port), "SET by-redis yes") == "OK":
                named = [pod for pod in self.pods if pod.host == host]
                assert named, f"Sentinel names {host}, which is not the stable name of a pod"
                return named[0]
        return None


class Pod:
    """The name and the volume of a StatefulSet's pod outlive its process and its address."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.cluster, self.manifest, self.name = cluster, cluster.manifest, name
        self.host = f"{name}.{self.manifest.set['serviceName']}.{NAMESPACE}.svc"
        self.volume = cluster.site.path / name
        self.variables = self.manifest.variables(name)
        self.address = ""
        self.provision()

    def provision(self) -> None:
        """Creates an empty volume: a new ext4, with the group and the mode that `fsGroup` gives it."""
        shutil.rmtree(self.volume, ignore_errors=True)
        for directory in [self.volume, self.volume / "lost+found"]:
            directory.mkdir()
            os.chown(directory, 0, self.manifest.pod["securityContext"]["fsGroup"])
            directory.chmod(0o2770)

    def start(self) -> None:
        self.address = next(self.cluster.addresses)
        self.link = f"veth{self.address.rpartition('.')[2]}"
        run("ip", "netns", "add", self.name)
        run("ip", "link", "add", self.link, "up", "master", "pods", "type", "veth", "peer", "eth0", "netns", self.name)
        for command in ["link set lo up", "link set eth0 up", f"address add {self.address}/24 dev eth0"]:
            run("ip", "-n", self.name, *command.split())
        self.cluster.publish()
        container = self.manifest.container
        words = container.get("command", self.cluster.entrypoint) + container["args"]
        self.process = self.spawn(*(expand(word, self.variables) for word in words))

    def spawn(self, *command: str) -> Process:
        """Runs a command in the container. `ip netns exec` gives it mounts of its own."""
        [mount, scratch] = self.manifest.container["volumeMounts"]
        user = "{runAsUser}:{runAsGroup}".format_map(self.manifest.pod["securityContext"])
        root = self.cluster.root
        script = (
            f"mount --bind -o ro {root} {root}; mount -t proc proc {root}/proc;"
            f" mount -t tmpfs none {root}{scratch['mountPath']};"
            f'mount --bind {self.volume} {root}{mount["mountPath"]}; exec "$@"'
        )
        variables = [f"{name}={value}" for name, value in (self.cluster.variables | self.variables).items()]
        enter = ["env", "-i", *variables, shutil.which("chroot") or "chroot", f"--userspec={user}", str(root)]
        return self.cluster.site.run(["ip", "netns", "exec", self.name, "sh", "-ec", script, "pod", *enter, *command])

    def delete(self) -> None:
        """Stops the pod. Afterwards nothing answers at the old address, and the name does not resolve."""
        self.process.child.terminate()
        self.process.ends(0, seconds=self.manifest.pod["terminationGracePeriodSeconds"])
        self.address = ""
        self.cluster.publish()
        run("ip", "link", "delete", self.link)
        run("ip", "netns", "delete", self.name)

    def passes(self, probe: str) -> bool:
        """Runs a probe as the kubelet does: by IP address, and without a key."""
        assert self.process.child.poll() is None, f"{self.name} ended with {self.process.child.returncode}"
        get = self.manifest.container[probe]["httpGet"]
        return 200 <= request(self.address, self.manifest.port(get["port"]), "GET", get["path"], None, {}, timeout=2)[0] < 400

    def wait_for(self, *probes: str) -> None:
        for probe in probes:
            until(partial(self.passes, probe), f"the {probe} of {self.name}", PATIENCE)

    def ask(self, method: str, path: str, body: str | None = None) -> tuple[int, bytes]:
        headers = {"Authorization": f"Bearer {ADMIN_KEY}"}
        return request(self.host, self.manifest.port("http"), method, path, body, headers, timeout=2)

    def put(self, key: str) -> bool:
        return 200 <= self.ask("PUT", f"/v1/keys/{key}", key)[0] < 300

    def has(self, key: str) -> bool:
        return self.ask("GET", f"/v1/keys/{key}") == (200, key.encode())


def redis(host: str, port: int, command: str) -> Any:
    return Client(port, host, timeout=2)(f"AUTH {ADMIN_KEY}; {command}")


class Writer(threading.Thread):
    """Writes new keys through one pod, and remembers the acknowledged ones."""

    def __init__(self, pod: Pod) -> None:
        super().__init__(daemon=True)
        self.pod, self.done = pod, threading.Event()
        self.acknowledged: list[str] = []
        self.start()

    def run(self) -> None:
        for number in itertools.count():
            if self.done.wait(0.01):
                return
            key = f"{self.pod.name}/{number}"
            if self.pod.address and self.pod.put(key):
                self.acknowledged.append(key)

    def wait_for_writes(self) -> None:
        enough = len(self.acknowledged) + 5
        until(lambda: len(self.acknowledged) >= enough, f"writes through {self.pod.name}", PATIENCE)


def check_start(cluster: Cluster) -> None:
    """A pod that waits for the others is alive, but gets no clients. Together they form one set, with their stable names."""
    first, *others = cluster.pods
    first.start()
    first.wait_for("startupProbe", "livenessProbe")
    assert not first.passes("readinessProbe"), "a pod is ready without its set"
    for pod in others:
        pod.start()
    for pod in cluster.pods:
        pod.wait_for("startupProbe", "livenessProbe", "readinessProbe")
    until(lambda: first.put("greeting"), "a write to the set", PATIENCE)
    for pod in cluster.pods:
        until(partial(pod.has, "greeting"), f"the first write to reach {pod.name}", PATIENCE)
    members = {node["id"]: node["url"] for node in json.loads(first.ask("GET", "/cluster/status")[1])["nodes"]}
    assert members == {pod.name: f"http://{pod.host}:{cluster.manifest.port('http')}" for pod in cluster.pods}, members


def check_redis_clients(cluster: Cluster) -> None:
    def takes_write(pod: Pod) -> bool:
        reply: object = redis(pod.address, cluster.manifest.port("primary"), "SET by-service yes")
        return reply == "OK"

    for pod in cluster.pods:
        until(partial(cluster.primary, pod), f"{pod.name} to name a primary to Redis clients", PATIENCE)
        until(partial(takes_write, pod), f"a Redis write through {pod.name}", PATIENCE)


def check_rolling_restart(cluster: Cluster) -> list[str]:
    """Restarts the pods in the order of Kubernetes, each with a new address. Returns the acknowledged keys."""
    writers = [Writer(pod) for pod in cluster.pods]
    for writer in reversed(writers):
        writer.wait_for_writes()
        writer.pod.delete()
        writer.pod.start()
        writer.pod.wait_for("startupProbe", "readinessProbe")
    for writer in writers:
        writer.wait_for_writes()
        writer.done.set()
        writer.join()
    keys = [key for writer in writers for key in writer.acknowledged]
    until(lambda: cluster.pods[0].put("last"), "a write to the set", PATIENCE)
    keys.append("last")
    for pod in cluster.pods:
        check_keys(pod, keys)
    return keys


def check_keys(pod: Pod, keys: list[str]) -> None:
    """The last key is the newest: a pod that has it must have all others."""
    until(lambda: pod.has(keys[-1]), f"{pod.name} to catch up", PATIENCE)
    lost = [key for key in keys if not pod.has(key)]
    assert not lost, f"{pod.name} lacks acknowledged writes: {lost}"


def check_lost_volume(cluster: Cluster, keys: list[str]) -> None:
    """The command of deploy/README.md puts a pod with an empty volume back into the set."""
    helper, lost = cluster.pods[:2]
    lost.delete()
    lost.provision()
    lost.start()
    lost.wait_for("startupProbe", "livenessProbe")
    assert not lost.passes("readinessProbe"), "a pod without data is ready"
    add = [*cluster.entrypoint, "cluster", "add", f"http://{lost.host}:{cluster.manifest.port('http')}"]
    until(lambda: helper.spawn(*add).child.wait(PATIENCE) == 0, "`cluster add` to succeed", PATIENCE)
    lost.wait_for("readinessProbe")
    check_keys(lost, keys)


def main() -> None:
    if len(sys.argv) != 2:
        raise SystemExit(__doc__)
    if os.getpid() != 1:
        os.execvp("unshare", ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", *sys.argv])
    binary = Path(sys.argv[1]).resolve()
    os.chdir(Path(__file__).parents[2])
    manifest = Manifest(MANIFEST)
    check_objects(manifest, Manifest(SINGLE))
    with Site(binary) as site:
        cluster = Cluster(site, manifest)
        check_start(cluster)
        check_redis_clients(cluster)
        keys = check_rolling_restart(cluster)
        check_redis_clients(cluster)
        check_lost_volume(cluster, keys)
    print(f"the replica set of the manifest has all {len(keys)} acknowledged writes after a rolling restart and a lost volume")


if __name__ == "__main__":
    main()
