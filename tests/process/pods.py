"""What Kubernetes does with docs/kubernetes.yaml, imitated: each pod has its own network, process ids and address,
and a shared hosts file stands in for the cluster's DNS. Volumes are directories. Needs root."""

import http.client
import itertools
import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import yaml

from tests.transport.test_namespaces import enter, run
from tools.support.cluster import ROOT, SHARED_DISK

OBJECTS = list(yaml.safe_load_all((ROOT / "docs/kubernetes.yaml").read_text()))
STATEFUL_SET = next(one for one in OBJECTS if one["kind"] == "StatefulSet")
SERVICE = next(one for one in OBJECTS if one["metadata"]["name"] == STATEFUL_SET["spec"]["serviceName"])
(CONTAINER,) = STATEFUL_SET["spec"]["template"]["spec"]["containers"]
(INIT_CONTAINER,) = STATEFUL_SET["spec"]["template"]["spec"]["initContainers"]
PORTS = {port["name"]: port["containerPort"] for port in CONTAINER["ports"]}
NAMESPACE = "shop"
DOMAIN = f"{SERVICE['metadata']['name']}.{NAMESPACE}.svc"
SMALL_HOST = {
    "NODEDB_CPU_PIN": "false",  # the manifest's CPU limit has this effect
    "NODEDB_WAL_SEGMENT_BYTES": str(20 << 20),
    "NODEDB_PLACEMENT_DISK_HIGH_PERCENT": "100",
    "NODEDB_PLACEMENT_DISK_TARGET_PERCENT": "100",
}
# With private mounts, which are the default, a pod would keep other tests' loop devices mounted.
CONTAIN = ("unshare", "--pid", "--fork", "--kill-child", "--mount-proc", "--propagation", "slave", "sh", "-ec")
RESOLVE = 'for file in hosts nsswitch.conf; do mount --bind "$0/$file" /etc/$file; done; exec "$@"'
STOP_S = 120


def environment(fields):
    """The container's variables, with $(NAME) expanded. fields: the pod's, by their paths."""
    found = {}
    for one in CONTAINER["env"]:
        value = one["value"] if "value" in one else fields[one["valueFrom"]["fieldRef"]["fieldPath"]]
        found[one["name"]] = re.sub(r"\$\((\w+)\)", lambda match: found[match[1]], value)
    return found


def fields_of(ordinal):
    return {
        "metadata.name": f"{STATEFUL_SET['metadata']['name']}-{ordinal}",
        "metadata.namespace": NAMESPACE,
        "metadata.labels['topology.kubernetes.io/zone']": f"zone-{'abc'[ordinal % 3]}",
    }


class Pods:
    """The pods by ordinal. The calling thread moves into their network."""

    def __init__(self, directory):
        assert SERVICE["spec"]["clusterIP"] == "None" and SERVICE["spec"]["publishNotReadyAddresses"]
        assert STATEFUL_SET["spec"]["podManagementPolicy"] == "Parallel"
        self.directory, self.running, self._addresses = directory, {}, itertools.count(2)
        self.network = f"nd-{os.getpid()}-pods"
        (directory / "nsswitch.conf").write_text("hosts: files\n")
        run("ip", "netns", "add", self.network)

    def connect(self):
        enter(f"/run/netns/{self.network}")
        run("ip", "link", "add", "pods", "up", "type", "bridge")
        run("ip", "addr", "add", "10.98.0.1/24", "dev", "pods")

    def __getitem__(self, ordinal):
        return self.running[ordinal]

    def create(self, ordinal, secrets, plugged=True):
        """Starts a pod at a new address, on the volume that it had before."""
        pod = self.running[ordinal] = Pod(self, ordinal, next(self._addresses))
        pod.mount(secrets)
        names = (f"{one.address} {one.name}.{DOMAIN} {DOMAIN}\n" for one in self.running.values())
        (self.directory / "hosts").write_text("".join(["127.0.0.1 localhost\n", *names]))
        pod.start(plugged)
        return pod

    def delete(self, *ordinals, number=signal.SIGKILL, with_volumes=False):
        """Signals the pods, removes them, and returns their exit codes."""
        pods = [self.running.pop(ordinal) for ordinal in ordinals]
        for pod in pods:
            pod.signal(number)
        codes = [pod.reap() for pod in pods]
        for pod in pods if with_volumes else ():
            shutil.rmtree(pod.data)
        return codes

    def close(self):
        for pod in self.running.values():
            print(f"---- {pod.name}\n{pod.log()[-3000:]}")
        try:
            self.delete(*self.running)
        finally:
            run("ip", "netns", "del", self.network)


class Pod:
    def __init__(self, pods, ordinal, host):
        self.name, self.address = fields_of(ordinal)["metadata.name"], f"10.98.0.{host}"
        self._pods, self._link, self._space = pods, f"pod{host}", f"{pods.network}-{host}"
        self._home, self._process = pods.directory / self.name, None
        mounts = {one["name"]: one["mountPath"] for one in CONTAINER["volumeMounts"]}
        self.data, self._secrets = (self._home / mounts[name].lstrip("/") for name in ("data", "secrets"))
        self.data.mkdir(parents=True, exist_ok=True)
        self._secrets.mkdir(exist_ok=True)
        self._env = (
            {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT), "RESOLV_MULTI": "on"} | SMALL_HOST | SHARED_DISK
        )
        for name, value in environment(fields_of(ordinal)).items():
            self._env[name] = f"{self._home}{value}" if value.startswith(tuple(mounts.values())) else value

    def mount(self, secrets):
        """Writes the secrets' files, each atomically, as the kubelet does."""
        for name, text in secrets.items():
            (self._secrets / "new").write_text(f"{text}\n")
            (self._secrets / "new").rename(self._secrets / name)

    def start(self, plugged):
        run("ip", "netns", "add", self._space)
        run("ip", "link", "add", self._link, "up", "type", "veth", "peer", "name", "eth0", "netns", self._space)
        for words in (f"addr add {self.address}/24 dev eth0", "link set eth0 up", "link set lo up"):
            run("ip", "-n", self._space, *words.split())
        if plugged:
            self.plug()
        run("chmod", "-R", "g+rwX", str(self.data))  # as the kubelet does for fsGroup, if a driver has cleared setgid
        run(*(word.replace("/data", str(self.data)) for word in INIT_CONTAINER["command"]))
        with (self._home / "log").open("wb") as log:
            argv = self._inside(CONTAINER["command"], *CONTAIN, RESOLVE, str(self._pods.directory))
            self._process = subprocess.Popen(argv, env=self._env, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def plug(self):
        run("ip", "link", "set", self._link, "master", "pods")

    def _inside(self, command, *wrapper):
        assert command[0] == "nodedb-node"
        return ["ip", "netns", "exec", self._space, *wrapper, sys.executable, "-P", "-m", "nodedb_node", *command[1:]]

    def exec(self, *command):
        """Runs a command in the pod, like kubectl exec. Returns its exit code and output."""
        done = subprocess.run(self._inside(command), env=self._env, capture_output=True, text=True, check=False)
        return done.returncode, done.stdout + done.stderr

    def log(self):
        return (self._home / "log").read_text()

    def passes(self, probe):
        assert self._process.poll() is None, self.log()[-3000:]
        get = CONTAINER[probe]["httpGet"]
        connection = http.client.HTTPConnection(self.address, PORTS[get["port"]], timeout=10)
        try:
            connection.request("GET", get["path"])
            return connection.getresponse().status == 200
        except OSError, http.client.HTTPException:
            return False
        finally:
            connection.close()

    def signal(self, number):
        """Signals the container's first process. The others end when it does."""
        if self._process is not None and self._process.poll() is None:
            pid = self._process.pid
            with suppress(ProcessLookupError, FileNotFoundError):
                first = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
                os.kill(int(first[0]) if first else pid, number)

    def reap(self):
        """Returns the exit code, when no process of the pod is left."""
        try:
            return self._process and self._process.wait(STOP_S)
        finally:
            self.signal(signal.SIGKILL)
            run("ip", "netns", "del", self._space)
