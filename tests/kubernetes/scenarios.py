"""What an operator does with helm and kubectl. Only a recovery takes a command of steadfast that changes the cluster."""

import base64
import contextlib
import http.client
import itertools
import json
import random
import re
import shutil
import socket
import ssl
import subprocess
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from typing import Any

import rendering
from control_plane import await_condition
from kubelet import API, Kubelet, Pod, answers
from rendering import CHART, ROOT

PREVIOUS, OLDER = "0.6.0", "0.5.0"
# A failure does not wait until the cluster can spare a pod. kubectl may wait for ever, if a new pod takes the name.
FAIL_PODS = "kubectl delete pod --grace-period=20 --wait=false "


class Deployment:
    def __init__(self, kubelet: Kubelet):
        self.kubelet, self.plane, self.run = kubelet, kubelet.plane, kubelet.plane.run
        self.tls: ssl.SSLContext | None = None
        self.token, self.acknowledged = "", set[str]()
        self.chart, self.release, self.name = CHART, "steadfast", "steadfast"
        self.program = next(iter(kubelet.images.values())) / "steadfast"

    def helm(self, values: str = "", flags: str = "") -> None:
        settings = " ".join(f"--set={value}" for value in values.split())
        self.run(f"helm upgrade --install {self.release} {self.chart} --reuse-values {settings} {flags}")

    def assert_refused(self, values: str, cause: str) -> None:
        history = self.run(f"helm history {self.release}")
        try:
            self.helm(values)
        except AssertionError as refusal:
            assert cause in str(refusal), refusal
        assert self.run(f"helm history {self.release}") == history, f"{values} has changed the release"

    def send(self, address: str, method: str, path: str) -> bytes:
        self.token = self.token or base64.b64decode(self.plane.call("GET", f"{API}/secrets/{self.name}")["data"]["token"]).decode()
        url, headers = f"{'https' if self.tls else 'http'}://{address}{path}", {"Authorization": f"Bearer {self.token}"}
        request = urllib.request.Request(url, b"value" if method == "PUT" else None, headers, method=method)
        with urllib.request.urlopen(request, timeout=10, context=self.tls) as response:
            return bytes(response.read())

    def ask_service(self, method: str, path: str) -> bytes:
        if ready := [pod.http for pod in self.kubelet.nodes().values() if pod.is_ready and pod.metadata["labels"]["app"] == self.name]:
            return self.send(random.choice(ready), method, path)
        raise ConnectionRefusedError("no pod is ready")

    def get(self, path: str) -> Any:
        return json.loads(self.ask_service("GET", path))

    def await_cluster(self, what: str, count: int) -> dict[str, int]:
        """Waits until the pods are the nodes of a healthy cluster at rest. Returns the node of each pod."""
        def is_at_rest() -> bool:
            state, pods = self.plane.call("GET", f"/apis/apps/v1/namespaces/default/statefulsets/{self.name}"), self.kubelet.nodes()
            is_current = state["status"].get("observedGeneration") == state["metadata"]["generation"]
            return (is_current and state["status"].get("updatedReplicas") == len(pods) == count and all(it.is_ready for it in pods.values())
                    and len((status := self.get("/v1/cluster/status"))["nodes"]) == count and status["verdict"] == "healthy"
                    and all(it["state"] != "running" for it in self.get("/v1/operations")["operations"]))

        began = time.monotonic()
        await_condition(what, is_at_rest)
        views = {name: json.loads(self.send(pod.http, "GET", "/v1/cluster")) for name, pod in sorted(self.kubelet.nodes().items())}
        assert len({view["cluster"] for view in views.values()}) == 1, views
        assert not any(pod.restarts for pod in self.kubelet.nodes().values()), "a node has exited by itself"
        nodes = {name: view["node"] for name, view in views.items()}
        print(f"{what}: nodes {list(nodes.values())} after {time.monotonic() - began:.0f} s", flush=True)
        return nodes

    def lose_volumes(self, *numbers: int) -> None:
        pods = [self.kubelet.nodes()[f"steadfast-{number}"] for number in numbers]
        # Or the first pod might have replaced itself before the second is gone.
        self.kubelet.held = {pod.name for pod in pods}
        self.run("kubectl delete pvc --wait=false " + " ".join(f"data-{pod.name}" for pod in pods))
        self.run(FAIL_PODS + " ".join(pod.name for pod in pods))
        await_condition("the pods to stop", lambda: not set(pods) & set(self.kubelet.nodes().values()))
        self.kubelet.held = set()

    def hold_down(self, *numbers: int) -> None:
        self.kubelet.held = {f"steadfast-{number}" for number in numbers}
        self.run(FAIL_PODS + " ".join(self.kubelet.held))
        await_condition("the pods to stop", lambda: self.kubelet.held.isdisjoint(self.kubelet.nodes()))

    @contextlib.contextmanager
    def load(self) -> Iterator[None]:
        """Writes all the while, and then checks that each acknowledged key is there."""
        is_over, failures = threading.Event(), []

        def write() -> None:
            for key in (f"key{number}" for number in itertools.count(len(self.acknowledged) << 20)):
                if is_over.wait(0.02):
                    return
                try:
                    self.ask_service("PUT", f"/v1/kv/{key}")
                    self.acknowledged.add(key)
                except OSError as error:
                    failures.append(str(error))

        writer = threading.Thread(target=write, daemon=True)
        writer.start()
        await_condition("the first writes", lambda: 20 < len(self.acknowledged))
        yield
        is_over.set()
        writer.join()
        self.check_keys()
        print(f"all {len(self.acknowledged)} acknowledged writes are there; {len(failures)} failed {set(failures) or ''}", flush=True)

    def check_keys(self) -> None:
        page = self.get("/v1/kv")
        found = {item["key"] for item in page["items"]}
        while page.get("cursor"):
            page = self.get(f"/v1/kv?cursor={page['cursor']}")
            found |= {item["key"] for item in page["items"]}
        assert self.acknowledged <= found, f"lost: {self.acknowledged - found}"

    def recover(self, cluster: str, replicas: int) -> None:
        """Follows the manual after the loss of volumes 0 and 1. The pod runs the command itself, since this kubelet has no `exec`."""
        self.run("kubectl scale statefulset steadfast --replicas=0")
        self.run("kubectl wait pod --selector=app=steadfast --for=delete")
        pod = (ROOT / "deploy/kubernetes-recover.yaml").read_text()
        others = range(3, replicas)
        pod = re.sub(r"( +)# (- .*\n)", lambda line: "".join(line[1] + line[2].replace("3", str(number)) for number in others), pod)
        words = ["cluster", "recover", f"--confirm={cluster}", "--data=/data/node", *(f"--data=/survivor-{number}/node" for number in others)]
        self.run("kubectl apply -f -", pod.replace('command: [sleep, "86400"]', f"args: {json.dumps(words)}"))
        self.run("kubectl wait pod steadfast-recover --for=jsonpath={.status.phase}=Succeeded")
        self.run("kubectl delete pod steadfast-recover")
        for number in others:
            self.run(f"kubectl delete pvc data-steadfast-{number}")
        self.run(f"kubectl scale statefulset steadfast --replicas={replicas}")

    def remove(self) -> None:
        self.run(f"helm uninstall {self.release} --ignore-not-found")
        self.run("kubectl delete statefulset,job,cronjob,pdb,pvc,secret,configmap --all")
        self.run("kubectl delete service --selector=app=steadfast")
        await_condition("the pods to go", lambda: not self.plane.call("GET", f"{API}/pods")["items"])
        self.token = ""

    def define_kind(self, group: str, kind: str) -> None:
        """Has the server store objects of an operator's kind, with any fields."""
        plural, schema = f"{kind.lower()}s", {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural},
                "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}]}
        self.run("kubectl apply -f -", json.dumps({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
                                                   "metadata": {"name": f"{plural}.{group}"}, "spec": spec}))
        self.run(f"kubectl wait crd/{plural}.{group} --for=condition=Established")

    def create_token(self) -> None:
        self.run(f"kubectl create secret generic steadfast --from-literal=token={random.randbytes(24).hex()}")

    def apply_previous_release(self) -> None:
        self.create_token()
        manifest = f"{rendering.RELEASE_COMMITS[PREVIOUS]}:deploy/kubernetes.yaml"
        self.run("kubectl apply -f -", subprocess.check_output(["git", "show", manifest], cwd=ROOT, text=True))
        self.await_cluster(f"release {PREVIOUS}", 3)


def chart(it: Deployment) -> None:
    rendering.check(it.program)
    it.run(f"helm lint --strict {CHART}")
    assert it.run(f"{ROOT}/deploy/helm/manifest") == (ROOT / "deploy/kubernetes.yaml").read_text(), "regenerate deploy/kubernetes.yaml"
    everything = ("--set=zones=true,monitoring.enabled=true,tls.certManager.issuerRef.name=ca,tls.requireClientCerts=true"
                  ",backup.to=s3://a/b,backup.publicKey=age1abc,settings.memory_max=536870912,shards=6"
                  ",requireDistinctHosts=true,podLabels.team=a,image.pullSecrets={registry},userId=auto"
                  ",extraVolumes[0].name=logs,extraVolumes[0].emptyDir.medium=Memory,extraVolumeMounts[0].name=data,extraVolumeMounts[0].mountPath=/audit"
                  ",backup.extraVolumes[0].name=ca,backup.extraVolumes[0].configMap.name=ca"
                  ",backup.extraVolumeMounts[0].name=ca,backup.extraVolumeMounts[0].mountPath=/ca"
                  ",serviceAccount.create=true,networkPolicy.enabled=true,evictionPolicy=lru,stream.to=s3://a/c,commonLabels.team=b"
                  ",topologySpreadConstraints[0].topologyKey=rack,podDisruptionBudget.unhealthyPodEvictionPolicy=AlwaysAllow")
    documents = it.run(f"helm template cache {CHART} {everything}").split("\n---\n")
    assert any('steadfast_shard_leads{job="cache",namespace="default"}' in text for text in documents) and any('"536870912"' in text for text in documents)
    pods = [text for text in documents if "containers:" in text]
    assert len(pods) == 6 and not any("runAsUser" in text for text in pods)
    assert all(sum(part in text for text in pods) == 1 for part in ('"logs"', '"/audit"', '"configMap"', '"/ca"'))
    # The server does not know the kinds of cert-manager and the Prometheus operator.
    built_in = [text for text in documents if "cert-manager.io/v1" not in text and "monitoring.coreos.com/v1" not in text]
    assert len(documents) - len(built_in) == 3
    it.run("kubectl apply --dry-run=server --validate=strict -f -", "\n---\n".join(built_in))
    for wrong in "replicas=2", "replica=3", "backup.to=/backups", "tls.requireClientCerts=true":
        done = subprocess.run(["helm", "template", "cache", str(CHART), "--set", wrong], env=it.plane.environment, capture_output=True)
        assert done.returncode != 0, wrong


def hook_with_busybox(it: Deployment) -> None:
    """A release's image has no getent. A pod whose host has just failed still counts as ready, though it answers nothing."""
    image = it.plane.folder / "busybox"
    image.mkdir()
    shutil.copy(shutil.which("busybox") or "/bin/busybox", image)
    (image / "steadfast").write_text("#!/bin/sh\necho asked")
    (image / "steadfast").chmod(0o755)
    hook = rendering.node()["containers"][0]["lifecycle"]["preStop"]["exec"]["command"]
    enter = f'mount --bind {image}/hosts /etc/hosts; exec env -i NAMESPACE=default PATH={image} busybox "$@"'
    for name, asks in ("shop-ready", True), ("shop-nodes", False):
        (image / "hosts").write_text(f"127.0.0.1 {name}.default.svc\n")
        said = subprocess.check_output(["unshare", "--net", "--pid", "--fork", "--mount-proc", "sh", "-ec", enter, "hook", *hook], text=True)
        assert ("asked" in said) == asks, f"with an address for {name}, the hook has said {said!r}"


def missing_pods(it: Deployment) -> None:
    """Prometheus has no target for a pod without an address, such as one that is pending."""
    def case(ups: dict[int, int], expected: list[str]) -> dict[str, Any]:
        labels = 'up{{job="shop",namespace="default",pod="shop-{0}",instance="10.0.0.{0}"}}'
        firing = [{"labels": f'{{instance="{name}"}}', "value": 1} for name in expected]
        return {"interval": "1m", "input_series": [{"series": labels.format(pod), "values": f"{up}x9"} for pod, up in ups.items()],
                "promql_expr_test": [{"expr": 'sum by (instance) (ALERTS{alertname="NodeDown",alertstate="firing"})',
                                      "eval_time": "5m", "exp_samples": firing}]}

    rules = rendering.render(monitoring={"enabled": True})["PrometheusRule/shop"]["spec"]
    cases = [case({0: 1, 1: 1, 2: 1}, []), case({0: 1, 1: 0, 2: 1}, ["10.0.0.1"]), case({0: 1, 2: 1}, ["shop-1"]),
             case({}, ["shop-0", "shop-1", "shop-2"])]
    (it.plane.folder / "rules.json").write_text(json.dumps(rules))
    (it.plane.folder / "cases.json").write_text(json.dumps({"rule_files": ["rules.json"], "tests": cases}))
    it.run("promtool test rules cases.json")


def login_of_prometheus(it: Deployment) -> None:
    """The login that the ServiceMonitor names reads each node's metrics and no key, whatever Helm has done last."""
    def check_login() -> str:
        it.await_cluster("monitored", 1)
        [endpoint] = it.plane.call("GET", "/apis/monitoring.coreos.com/v1/namespaces/default/servicemonitors/steadfast")["spec"]["endpoints"]
        assert "authorization" not in endpoint
        parts = [endpoint["basicAuth"][part] for part in ("username", "password")]
        login = b":".join(base64.b64decode(it.plane.call("GET", f"{API}/secrets/{part['name']}")["data"][part["key"]]) for part in parts)
        header = f"Basic {base64.b64encode(login).decode()}"
        assert statuses(header) == [200, 403, 403, 403], statuses(header)
        return header

    def statuses(header: str) -> list[int]:
        found = []
        for method, path in ("GET", "/metrics"), ("GET", "/v1/kv/key"), ("DELETE", "/v1/kv/key"), ("GET", "/v1/kv"):
            with contextlib.closing(http.client.HTTPConnection(it.kubelet.nodes()["steadfast-0"].http, timeout=10)) as connection:
                connection.request(method, path, headers={"Authorization": header})
                found.append(connection.getresponse().status)
        return found

    for kind in "ServiceMonitor", "PrometheusRule":
        it.define_kind("monitoring.coreos.com", kind)
    it.helm("replicas=1 monitoring.enabled=true")
    first = check_login()
    for command in f"helm upgrade steadfast {CHART} --reuse-values", "helm rollback steadfast":
        it.run(command)
        assert check_login() == first, f"{command} has changed the password"
    it.run("kubectl delete secret steadfast-metrics-login")
    it.helm()
    assert check_login() != first and statuses(first)[0] == 401
    it.remove()

    # That chart gave Prometheus the cluster token.
    it.chart = rendering.unpack_chart(PREVIOUS, it.plane.folder)
    [current, *_] = it.kubelet.images
    it.helm(f"replicas=1 monitoring.enabled=true image.tag={current.partition(':')[2]}")
    it.await_cluster(f"chart {PREVIOUS}", 1)
    it.chart = CHART
    it.helm()
    check_login()


def orders(it: Deployment) -> None:
    for order in itertools.permutations(f"steadfast-{number}" for number in range(3)):
        it.kubelet.held = set(order)
        it.helm()
        for name in order:
            assert not any(json.loads(it.send(pod.http, "GET", "/v1/cluster"))["cluster"] for pod in it.kubelet.nodes().values())
            it.kubelet.held.remove(name)
            await_condition(name, lambda: name in it.kubelet.nodes() and answers(it.kubelet.nodes()[name].http, "/livez"))
        assert list(it.await_cluster(" then ".join(order), 3).values()) == [1, 2, 3]
        it.remove()


def life(it: Deployment) -> None:
    it.helm()
    it.await_cluster("installed", 3)
    with it.load():
        first_pods = it.kubelet.nodes()
        it.helm("replicas=5")
        nodes = it.await_cluster("grown", 5)
        assert first_pods.items() <= it.kubelet.nodes().items(), "scaling has restarted a pod"
        for number in 3, 0:
            it.lose_volumes(number)
            before, nodes = nodes, it.await_cluster(f"lost volume {number}", 5)
            assert nodes[f"steadfast-{number}"] == max(before.values()) + 1
        it.helm("settings.log_format=json")
        assert it.await_cluster("restarted", 5) == nodes
        assert all(json.loads(line)["level"] for line in it.kubelet.nodes()["steadfast-0"].log.read_text().splitlines())
        it.helm("replicas=3")
        it.await_cluster("shrunk", 3)
        it.helm("replicas=5")
        assert it.await_cluster("grown on the old volumes", 5)["steadfast-4"] > max(nodes.values())
        it.run("helm rollback steadfast")
        it.await_cluster("rolled back", 3)
    cluster = it.get("/v1/cluster")["cluster"]
    it.lose_volumes(0, 1)

    def waits(name: str) -> bool:
        try:
            return name in it.kubelet.nodes() and not it.send(it.kubelet.nodes()[name].http, "GET", "/readyz")
        except urllib.error.HTTPError as refusal:
            return b"steadfast cluster recover" in refusal.read()

    for name in "steadfast-0", "steadfast-1":
        await_condition(f"{name} to name the recovery", lambda: waits(name) and "cluster recover" in it.kubelet.nodes()[name].log.read_text())
        assert json.loads(it.send(it.kubelet.nodes()[name].http, "GET", "/v1/cluster"))["cluster"] is None
    print("two of three volumes lost: the empty nodes wait, and name `cluster recover`")
    it.recover(cluster, 3)
    it.await_cluster("recovered", 3)
    it.check_keys()


def upgrade_beside_an_outage(it: Deployment) -> None:
    it.helm()
    it.await_cluster("installed", 3)
    with it.load():
        it.hold_down(0)
        running, earlier = it.kubelet.nodes(), set(it.kubelet.pods)
        it.helm("service.annotations.restarts=nothing")
        with contextlib.suppress(AssertionError):
            it.helm("settings.log_format=json", "--timeout=5m")
        [check] = [pod for uid, pod in it.kubelet.pods.items() if uid not in earlier and "upgrade-check" in pod.name]
        assert "n3 may not stop" in check.log.read_text() and it.kubelet.nodes() == running, check.log.read_text()
        it.kubelet.held = set()
        it.helm("settings.log_format=json")
        it.await_cluster("upgraded once the pod was back", 3)
        # As after an upgrade to a wrong image.
        it.hold_down(2)
        it.helm("settings.log_format=text")
        it.kubelet.held = set()
        it.await_cluster("upgraded from the pod that was down", 3)
    it.hold_down(0, 1)
    it.helm("settings.log_format=json")
    it.kubelet.held = set()
    it.await_cluster("upgraded without a majority", 3)
    it.check_keys()


def restart_beside_an_outage(it: Deployment) -> None:
    def restart_without_pod_0() -> dict[str, Pod]:
        it.hold_down(0)
        majority = it.kubelet.nodes()
        it.run("kubectl rollout restart statefulset steadfast")
        await_condition("the deletion of pod 2", majority["steadfast-2"].deleted.is_set)
        return majority

    def stop_all(command: str) -> None:
        restart_without_pod_0()
        # By then pod 2 waits.
        time.sleep(5)
        began = time.monotonic()
        it.run(command)
        await_condition(f"the pods to stop after {command}", lambda: not it.kubelet.nodes(), 60)
        print(f"{command}: stopped after {time.monotonic() - began:.0f} s", flush=True)
        it.kubelet.held = set()

    it.helm()
    it.await_cluster("installed", 3)
    with it.load():
        # A pod that merely waited for some time would stop by then.
        majority, deadline = restart_without_pod_0(), time.monotonic() + 60
        while time.monotonic() < deadline:
            assert it.kubelet.nodes() == majority, "a restart has stopped a pod that the majority needs"
            time.sleep(0.2)
        it.ask_service("PUT", "/v1/kv/beside-the-outage")
        it.kubelet.held = set()
        it.await_cluster("restarted once the pod was back", 3)
    stop_all("kubectl scale statefulset steadfast --replicas=0")
    it.run("kubectl scale statefulset steadfast --replicas=3")
    it.await_cluster("started again", 3)
    it.check_keys()
    stop_all("helm uninstall steadfast")


def frozen_pods(it: Deployment) -> None:
    def await_end(pod: Pod) -> None:
        began = time.monotonic()
        await_condition(f"the frozen {pod.name} to end", lambda: pod not in it.kubelet.nodes().values(), 90)
        print(f"{pod.name}: ended after {time.monotonic() - began:.0f} s", flush=True)

    it.helm()
    nodes = it.await_cluster("installed", 3)
    with it.load():
        pod = it.kubelet.nodes()["steadfast-1"]
        pod.freeze()
        it.run("kubectl delete pod --wait=false steadfast-1")
        await_end(pod)
        assert it.await_cluster("replaced the frozen pod", 3) == nodes
    it.hold_down(0)
    pod = it.kubelet.nodes()["steadfast-2"]
    it.run("kubectl delete pod --wait=false steadfast-2")
    # Longer than a node gets once it may stop.
    time.sleep(30)
    assert pod in it.kubelet.nodes().values(), "a pod that the majority needs has stopped"
    pod.freeze()
    await_end(pod)
    it.kubelet.held = set()
    assert it.await_cluster("replaced the pod that froze while it waited", 3) == nodes
    it.check_keys()


def several_survivors(it: Deployment) -> None:
    it.helm("replicas=5 shards=6")
    it.await_cluster("installed", 5)
    with it.load():
        cluster = it.get("/v1/cluster")["cluster"]
    # The pods stop first, or the empty ones might replace their former selves.
    it.run("kubectl scale statefulset steadfast --replicas=0")
    it.run("kubectl delete pvc data-steadfast-0 data-steadfast-1")
    it.recover(cluster, 5)
    it.await_cluster("recovered from three of five", 5)
    it.check_keys()


def dependency(it: Deployment) -> None:
    def under(values: str) -> str:
        return " ".join(f"steadfast.{value}" for value in values.split())

    it.chart, it.release, it.name = rendering.make_application(it.plane.folder), "shop", "shop-cache"
    it.helm(under("enabled=false"))
    it.helm(under("enabled=true fullnameOverride=shop-cache replicas=4 evictionPolicy=lru settings.peer=0.0.0.0:8401"))
    nodes = it.await_cluster("added to an application", 4)
    assert it.get("/v1/eviction")["policy"] == "allkeys-lru"
    assert not it.run("kubectl get pods --selector=app=shop --output=name")
    it.assert_refused(under("settings.peer=0.0.0.0:7401"), "must keep the port 8401")
    it.assert_refused(under("settings.http=0.0.0.0:8080 replicas=3"), "separate upgrades")
    with it.load():
        it.helm(under("settings.http=0.0.0.0:8080 settings.redis=0.0.0.0:6379 evictionPolicy=lfu"))
        assert it.await_cluster("on other ports", 4) == nodes
        assert it.get("/v1/eviction")["policy"] == "allkeys-lfu"
        it.helm(under("replicas=3 serviceAccount.create=true"))
        it.await_cluster("shrunk, with a new account", 3)
    [target] = [port["targetPort"] for port in it.plane.call("GET", f"{API}/services/shop-cache")["spec"]["ports"] if port["port"] == 6379]
    pod = it.kubelet.nodes()["shop-cache-0"]
    with socket.create_connection((pod.address, pod.ports[target]), 10) as redis:
        redis.sendall(f"AUTH {it.token}\r\n".encode())
        assert redis.makefile().readline() == "+OK\n"


def standby(it: Deployment) -> None:
    second = Deployment(it.kubelet)
    second.release = second.name = "standby"
    second.helm("replicas=1")
    second.await_cluster("the standby", 1)
    it.helm("replicas=1 stream.to=http://standby:7301 stream.standbyTokenSecret=standby stream.every=500ms")
    for key in "first", "second":
        await_condition("a write", lambda: it.ask_service("PUT", f"/v1/kv/{key}") is not None)
        await_condition(f"the {key} key at the standby", lambda: second.ask_service("GET", f"/v1/kv/{key}?consistency=stale") == b"value")
    it.run("helm uninstall standby")


def upgrade_of_older_chart_is_refused(it: Deployment) -> None:
    it.chart = rendering.unpack_chart(OLDER, it.plane.folder)
    it.helm()
    it.await_cluster(f"release {OLDER}", 3)
    it.chart = CHART
    with it.load():
        running, earlier = it.kubelet.nodes(), set(it.kubelet.pods)
        with contextlib.suppress(AssertionError):
            it.run(f"helm upgrade steadfast {CHART} --reset-then-reuse-values")
        [check] = [pod for uid, pod in it.kubelet.pods.items() if uid not in earlier and "upgrade-check" in pod.name]
        assert "release 0.5 cannot run beside" in check.log.read_text() and it.kubelet.nodes() == running, check.log.read_text()


def upgrade_of_previous_chart(it: Deployment) -> None:
    it.chart = rendering.unpack_chart(PREVIOUS, it.plane.folder)
    it.helm("settings.hold_upgrade=true podLabels.team=a backup.to=s3://a/b")
    nodes = it.await_cluster(f"release {PREVIOUS}", 3)
    it.chart = CHART

    def await_image(what: str, image: str) -> None:
        assert it.await_cluster(what, 3) == nodes
        assert {pod.container["image"] for pod in it.kubelet.nodes().values()} == {image}

    [current, *_] = it.kubelet.images
    with it.load():
        it.helm("commonLabels.tier=cache serviceAccount.create=true networkPolicy.enabled=true")
        await_image("upgraded, and held", current)
        it.run("helm rollback steadfast")
        await_image("rolled back", f"steadfast:{PREVIOUS}")
        it.run(f"helm upgrade steadfast {CHART} --reset-then-reuse-values --set=settings.hold_upgrade=false")
        await_image("upgraded", current)


def upgrade_by_helm(it: Deployment) -> None:
    it.apply_previous_release()
    with it.load():
        it.helm("token.existingSecret=steadfast", "--take-ownership --force-conflicts")
        assert list(it.await_cluster("taken over by the chart", 3).values()) == [1, 2, 3]
        it.lose_volumes(0)
        it.await_cluster("lost volume 0", 3)


def upgrade_by_manifest(it: Deployment) -> None:
    it.apply_previous_release()
    with it.load():
        it.run(f"kubectl apply -f {ROOT}/deploy/kubernetes.yaml")
        assert list(it.await_cluster("upgraded", 3).values()) == [1, 2, 3]
        it.run("kubectl scale statefulset steadfast --replicas=4")
        it.await_cluster("scaled by kubectl", 4)


def tls_and_backups(it: Deployment) -> None:
    folder, [programs, *_] = it.plane.folder, it.kubelet.images.values()
    it.run(f"{programs}/steadfast certs *.steadfast-nodes.default.svc,steadfast.default.svc")
    [certificate] = (folder / "certs").glob("wildcard*.pem")
    files = " ".join(f"--from-file={key}={certificate}" for key in ("tls.crt", "tls.key", "tls-combined.pem"))
    it.run(f"kubectl create secret generic certificate --from-file=ca.crt=certs/ca.pem {files}")
    it.tls = ssl.create_default_context(cafile=folder / "certs/ca.pem")
    it.tls.check_hostname = False
    it.tls.load_cert_chain(certificate)

    (folder / "store/backups").mkdir(parents=True)
    it.plane.spawn("minio server --address=10.73.0.1:9000 store", MINIO_ROOT_USER="tester", MINIO_ROOT_PASSWORD="for-this-test")
    variables = "ACCESS_KEY_ID=tester SECRET_ACCESS_KEY=for-this-test ENDPOINT_URL=http://10.73.0.1:9000 ALLOW_HTTP=true REGION=us-east-1"
    it.run("kubectl create secret generic store " + " ".join(f"--from-literal=AWS_{word}" for word in variables.split()))
    public_key = it.run(f"{programs}/steadfast-storage keygen backup.key").split()[-1]
    it.helm("replicas=4 userId=1000660000 tls.existingSecret=certificate tls.requireClientCerts=true"
            f" backup.to=s3://backups/cache backup.credentialsSecret=store backup.publicKey={public_key}"
            f" stream.to=s3://backups/stream stream.credentialsSecret=store stream.publicKey={public_key} evictionPolicy=lru")
    it.await_cluster("installed with TLS", 4)
    with it.load():
        it.helm("replicas=3")
        it.await_cluster("shrunk", 3)
        it.run("kubectl create job backup --from=cronjob/steadfast-backup")
        it.run("kubectl wait job/backup --for=condition=Complete --timeout=60s")
    [stored] = (folder / "store/backups/cache").glob("*.backup.age")
    print(f"the backup job has stored {stored.name}")
    streamed = folder / "store/backups/stream"
    before = set(streamed.rglob("*.age"))
    it.ask_service("PUT", "/v1/kv/last")
    await_condition("the stream to store a change", lambda: any(".backup" not in file.name for file in set(streamed.rglob("*.age")) - before))
