"""Stands in for the scheduler, the kubelet and DNS: runs each pod as a process with a network, PIDs and a root of
its own, as its spec says. It knows only what the chart uses, and applies no resource limits."""

import base64
import contextlib
import ctypes
import itertools
import os
import re
import shlex
import shutil
import signal
import subprocess
import threading
import time
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from control_plane import ControlPlane

API = "/api/v1/namespaces/default"
DOCKERFILE = Path(__file__).resolve().parents[2] / "deploy/Dockerfile"
IMAGE_VARIABLES = dict(word.split("=") for line in re.findall(r"(?m)^ENV (.*)", DOCKERFILE.read_text()) for word in line.split())
HOSTS_BYTES = 4096
CLONE_NEWPID = 0x20000000
LIBC = ctypes.CDLL(None, use_errno=True)


def shell(script: str) -> None:
    subprocess.run(["sh", "-ec", script], check=True)


def start_process(command: list[str], output: Path, first: subprocess.Popen[bytes] | None) -> subprocess.Popen[bytes]:
    """Starts it in the PID namespace of `first`, or as PID 1 of a new one. The command `nsenter` would pass on no signal."""
    def start() -> subprocess.Popen[bytes]:
        if first:
            with open(f"/proc/{first.pid}/ns/pid") as namespace:
                code = LIBC.setns(namespace.fileno(), CLONE_NEWPID)
        else:
            code = LIBC.unshare(CLONE_NEWPID)
        assert code == 0, os.strerror(ctypes.get_errno())
        with open(output, "a") as log:
            return subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True)

    # All later children of the thread would be in that namespace too.
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(start).result()


def answers(address: str, path: str) -> bool:
    with contextlib.suppress(OSError), urllib.request.urlopen(f"http://{address}{path}", timeout=2):
        return True
    return False


class Pod:
    def __init__(self, kubelet: "Kubelet", spec: Any, number: int):
        self.kubelet, self.plane, self.metadata, self.spec = kubelet, kubelet.plane, spec["metadata"], spec["spec"]
        self.name, self.number, self.address = self.metadata["name"], number, f"10.73.{number // 200 + 1}.{number % 200 + 1}"
        # They run one after the other, and in the chart all have the same mounts.
        self.container, *self.later_containers = self.spec.get("initContainers", []) + self.spec["containers"]
        self.ports = {it["name"]: it["containerPort"] for it in self.container.get("ports", [])}
        self.http = f"{self.address}:{self.ports.get('http')}"
        self.root, self.log = (self.plane.folder / f"pod-{number}-{self.name}{suffix}" for suffix in ("", ".log"))
        self.is_ready, self.restarts, self.deleted = False, 0, threading.Event()
        self.process: subprocess.Popen[bytes] | None = None
        # PID 1 of a pod whose containers share their processes.
        self.pause: subprocess.Popen[bytes] | None = None
        self.is_frozen = False
        self.grace_s = self.spec["terminationGracePeriodSeconds"]
        # A shell script that lacks only the command which it is to run in the container.
        self.entrance = ""

    def data_of(self, kind: str, name: str) -> dict[str, str]:
        data = self.plane.call("GET", f"{API}/{kind}/{name}")["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()} if kind == "secrets" else data

    def field(self, reference: Any) -> str:
        _, name, key = re.split(r"\.|\['", reference["fieldRef"]["fieldPath"].removesuffix("']") + ".", maxsplit=2)
        return str(self.metadata.get(name, {}).get(key[:-1], "") if key else self.metadata[name])

    def variables(self) -> dict[str, str]:
        found = dict(IMAGE_VARIABLES)
        for source in self.container.get("envFrom", []):
            [(kind, reference)] = source.items()
            found |= self.data_of({"configMapRef": "configmaps", "secretRef": "secrets"}[kind], reference["name"])
        for it in self.container.get("env", []):
            found[it["name"]] = self.field(it["valueFrom"]) if "valueFrom" in it else expand(it.get("value", ""), found)
        return found

    def volume(self, name: str) -> Path:
        [volume] = [it for it in self.spec["volumes"] if it["name"] == name]
        folder, files = self.root.with_name(f"{self.root.name}-{name}"), {}
        if claim := volume.get("persistentVolumeClaim"):
            metadata = self.plane.call("GET", f"{API}/persistentvolumeclaims/{claim['claimName']}")["metadata"]
            if "deletionTimestamp" in metadata:
                raise FileNotFoundError("the claim is being deleted")
            folder = self.plane.folder / f"volume-{metadata['uid']}"
        elif secret := volume.get("secret"):
            files = self.data_of("secrets", secret["secretName"])
        elif downward := volume.get("downwardAPI"):
            files = {it["path"]: self.field(it) for it in downward["items"]}
        folder.mkdir(exist_ok=True)
        for file, text in files.items():
            (folder / file).write_text(text)
            (folder / file).chmod(0o440)
        for path in folder, *(folder / file for file in files):
            shutil.chown(path, group=self.spec["securityContext"]["fsGroup"])
        folder.chmod(0o2775)
        return folder

    def create_network(self) -> None:
        name = f"pod{self.number}"
        shell(f"ip netns add {name}; ip link add {name} type veth peer name eth0 netns {name}; ip link set {name} master pods up\n"
              f"ip -n {name} address add {self.address}/16 dev eth0; ip -n {name} link set eth0 up; ip -n {name} link set lo up")

    def start(self, mounts: dict[str, Path]) -> None:
        variables, security = self.variables() | {"PATH": "/image:/usr/bin"}, self.spec["securityContext"]
        mounts = {name: Path(name) for name in ("/usr", "/lib", "/lib64", "/sbin", "/dev", "/etc/ssl") if Path(name).exists()} | mounts
        mounts["/image"] = self.kubelet.images[self.container["image"]]
        script = [f"mkdir -p {self.root}{at}; mount --rbind {source} {self.root}{at}" for at, source in mounts.items()]
        script += [f"touch {self.root}/etc/hosts; mount --bind {self.kubelet.hosts} {self.root}/etc/hosts",
                   f"echo multi on >{self.root}/etc/host.conf", f"mkdir -p {self.root}/proc; mount -t proc proc {self.root}/proc"]
        words = ["env", "-i", *(f"{name}={value}" for name, value in variables.items()), shutil.which("chroot") or "chroot",
                 f"--userspec={security['runAsUser']}:{security['runAsGroup']}", str(self.root)]
        self.entrance = "\n".join([*script, f"exec {shlex.join(words)}"])
        command = self.container.get("command", ["steadfast"]) + self.container.get("args", ["start"])
        self.process = self.spawn([expand(word, variables) for word in command], self.log, self.pause)

    def spawn(self, words: list[str], output: Path, first: subprocess.Popen[bytes] | None) -> subprocess.Popen[bytes]:
        command = ["ip", "netns", "exec", f"pod{self.number}", "sh", "-ec", f"{self.entrance} {shlex.join(words)}"]
        return start_process(command, output, first)

    def freeze(self) -> None:
        assert self.process
        self.is_frozen = True
        self.process.send_signal(signal.SIGSTOP)

    def report(self, phase: str) -> None:
        conditions = [{"type": "Ready", "status": str(self.is_ready), "lastTransitionTime": time.strftime("%FT%TZ", time.gmtime())}]
        self.plane.call("PATCH", f"{API}/pods/{self.name}/status", {"status": {"phase": phase, "conditions": conditions}})

    def bind(self) -> bool:
        """Returns False if the pod has just been deleted. Another may have its name by now."""
        binding = {"metadata": {"name": self.name, "uid": self.metadata["uid"]}, "target": {"kind": "Node", "name": "test"}}
        try:
            self.plane.call("POST", f"{API}/pods/{self.name}/binding", binding)
        except urllib.error.HTTPError as error:
            if error.code not in (404, 409):
                raise
            return False
        return True

    def run(self) -> None:
        mounts = None
        while mounts is None and not self.deleted.wait(0.2):
            # A pod is not scheduled before its volumes exist.
            with contextlib.suppress(OSError):
                if self.name not in self.kubelet.held:
                    mounts = {it["mountPath"]: self.volume(it["name"]) for it in self.container["volumeMounts"]}
        if mounts is not None and self.bind():
            self.create_network()
            if self.spec.get("shareProcessNamespace"):
                self.pause = start_process(["sleep", "infinity"], self.log, None)
            self.start(mounts)
            self.report("Running")
            self.supervise(mounts)
            self.deleted.wait()
            if self.pause:
                self.pause.kill()
                self.pause.wait()
            shell(f"ip link delete pod{self.number}; ip netns delete pod{self.number}")
        with contextlib.suppress(urllib.error.HTTPError):
            self.plane.call("DELETE", f"{API}/pods/{self.name}", {"gracePeriodSeconds": 0, "preconditions": {"uid": self.metadata["uid"]}})

    def supervise(self, mounts: dict[str, Path]) -> None:
        while not self.deleted.wait(0.5):
            assert self.process
            if (code := self.process.poll()) == 0 and self.later_containers:
                self.container = self.later_containers.pop(0)
                self.start(mounts)
            elif code is not None:
                if self.spec["restartPolicy"] == "Never" or self.spec["restartPolicy"] == "OnFailure" and code == 0:
                    return self.report("Failed" if code else "Succeeded")
                self.restarts += 1
                self.start(mounts)
            if (probe := self.container.get("readinessProbe")) and answers(self.http, probe["httpGet"]["path"]) != self.is_ready:
                self.is_ready = not self.is_ready
                self.report("Running")
        self.is_ready = False
        self.stop()

    def stop(self) -> None:
        """As with a real kubelet, no probe ends a pod that has been deleted: only its grace period does."""
        assert self.process
        if (hook := self.container.get("lifecycle", {}).get("preStop")) and self.process.poll() is None:
            running = self.spawn(hook["exec"]["command"], self.log.with_suffix(".hook"), self.pause or self.process)
            try:
                assert running.wait(self.grace_s) == 0, f"the hook of {self.name} has failed"
            except subprocess.TimeoutExpired:
                os.killpg(running.pid, signal.SIGKILL)
                running.wait()
        self.process.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(self.grace_s)
        self.process.kill()
        was_killed = self.process.wait() == -signal.SIGKILL
        assert not was_killed or self.is_frozen or "subdomain" not in self.spec, f"the node of {self.name} has not stopped by itself"


def expand(text: str, variables: dict[str, str]) -> str:
    return re.sub(r"\$\((\w+)\)", lambda it: variables.get(it[1], it[0]), text)


class Kubelet:
    def __init__(self, plane: ControlPlane, images: dict[str, Path]):
        self.plane, self.images, self.hosts = plane, images, plane.folder / "hosts"
        self.pods: dict[str, Pod] = {}
        # The names of the pods that are not to start yet.
        self.held: set[str] = set()
        self.hosts.write_text("\n" * HOSTS_BYTES)

    def nodes(self) -> dict[str, Pod]:
        return {it.name: it for it in list(self.pods.values()) if "subdomain" in it.spec and it.process and it.process.poll() is None}

    def publish_names(self) -> None:
        lines, services = [], self.plane.call("GET", f"{API}/services")["items"]
        for pod in self.nodes().values():
            names = [f"{pod.name}.{pod.spec['subdomain']}", pod.spec["subdomain"]]
            selecting = [it["metadata"]["name"] for it in services if it["spec"].get("selector") == {"app": pod.metadata["labels"]["app"]}]
            names += [name for name in selecting if pod.is_ready and name not in names]
            lines.append(" ".join([pod.address, *names, *(f"{name}.default.svc" for name in names)]))
        # In place and of one length, because the pods have this very file, and may be reading it.
        with open(self.hosts, "r+") as file:
            file.write("\n".join(lines).ljust(HOSTS_BYTES, "\n"))

    def run(self) -> None:
        numbers = itertools.count()
        while True:
            listed = {it["metadata"]["uid"]: it for it in self.plane.call("GET", f"{API}/pods")["items"]}
            for uid in listed.keys() - self.pods.keys():
                self.pods[uid] = Pod(self, listed[uid], next(numbers))
                threading.Thread(target=self.pods[uid].run, daemon=True).start()
            for uid, pod in self.pods.items():
                if uid not in listed or "deletionTimestamp" in listed[uid]["metadata"]:
                    pod.grace_s = listed.get(uid, {}).get("metadata", {}).get("deletionGracePeriodSeconds") or pod.grace_s
                    pod.deleted.set()
            self.publish_names()
            time.sleep(0.3)
