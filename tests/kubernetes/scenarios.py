"""What an operator does with helm and kubectl. Only a recovery takes a command of steadfast that changes the cluster."""

import base64
import contextlib
import itertools
import json
import random
import ssl
import subprocess
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from control_plane import await_condition
from kubelet import API, Kubelet, answers

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "deploy/helm/steadfast"
RELEASE_0_3 = "9d04e47"


class Deployment:
    def __init__(self, kubelet: Kubelet):
        self.kubelet, self.plane, self.run = kubelet, kubelet.plane, kubelet.plane.run
        self.tls: ssl.SSLContext | None = None
        self.token, self.acknowledged = "", set[str]()

    def helm(self, values: str = "", flags: str = "") -> None:
        settings = " ".join(f"--set={value}" for value in values.split())
        self.run(f"helm upgrade --install steadfast {CHART} --reuse-values {settings} {flags}")

    def send(self, address: str, method: str, path: str) -> bytes:
        self.token = self.token or base64.b64decode(self.plane.call("GET", f"{API}/secrets/steadfast")["data"]["token"]).decode()
        url, headers = f"{'https' if self.tls else 'http'}://{address}:7301{path}", {"Authorization": f"Bearer {self.token}"}
        request = urllib.request.Request(url, b"value" if method == "PUT" else None, headers, method=method)
        with urllib.request.urlopen(request, timeout=10, context=self.tls) as response:
            return bytes(response.read())

    def ask_service(self, method: str, path: str) -> bytes:
        if ready := [pod.address for pod in self.kubelet.nodes().values() if pod.is_ready]:
            return self.send(random.choice(ready), method, path)
        raise ConnectionRefusedError("no pod is ready")

    def get(self, path: str) -> Any:
        return json.loads(self.ask_service("GET", path))

    def await_cluster(self, what: str, count: int) -> dict[str, int]:
        """Waits until the pods are the nodes of a healthy cluster at rest. Returns the node of each pod."""
        def is_at_rest() -> bool:
            state, pods = self.plane.call("GET", "/apis/apps/v1/namespaces/default/statefulsets/steadfast"), self.kubelet.nodes()
            is_current = state["status"].get("observedGeneration") == state["metadata"]["generation"]
            return (is_current and state["status"].get("updatedReplicas") == len(pods) == count and all(it.is_ready for it in pods.values())
                    and len((status := self.get("/v1/cluster/status"))["nodes"]) == count and status["verdict"] == "healthy"
                    and all(it["state"] != "running" for it in self.get("/v1/operations")["operations"]))

        began = time.monotonic()
        await_condition(what, is_at_rest)
        views = {name: json.loads(self.send(pod.address, "GET", "/v1/cluster")) for name, pod in sorted(self.kubelet.nodes().items())}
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
        self.run("kubectl delete pod --wait=false " + " ".join(pod.name for pod in pods))
        await_condition("the pods to stop", lambda: not set(pods) & set(self.kubelet.nodes().values()))
        self.kubelet.held = set()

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

    def recover(self, cluster: str) -> None:
        """Follows the manual, except that the pod runs the command itself, since this kubelet has no `exec`."""
        self.run("kubectl scale statefulset steadfast --replicas=0")
        self.run("kubectl wait pod --selector=app=steadfast --for=delete")
        pod = (ROOT / "deploy/kubernetes-recover.yaml").read_text()
        self.run("kubectl apply -f -", pod.replace('command: [sleep, "86400"]', f'args: [cluster, recover, --data, /data/node, --confirm, "{cluster}"]'))
        self.run("kubectl wait pod steadfast-recover --for=jsonpath={.status.phase}=Succeeded")
        self.run("kubectl delete pod steadfast-recover")
        self.run("kubectl scale statefulset steadfast --replicas=3")

    def remove(self) -> None:
        self.run("helm uninstall steadfast --ignore-not-found")
        self.run("kubectl delete statefulset,job,cronjob,pdb,pvc,secret,configmap --all")
        self.run("kubectl delete service --selector=app=steadfast")
        await_condition("the pods to go", lambda: not self.plane.call("GET", f"{API}/pods")["items"])
        self.token = ""

    def create_token(self) -> None:
        self.run(f"kubectl create secret generic steadfast --from-literal=token={random.randbytes(24).hex()}")

    def apply_release_0_3(self) -> None:
        self.create_token()
        self.run("kubectl apply -f -", subprocess.check_output(["git", "show", f"{RELEASE_0_3}:deploy/kubernetes.yaml"], cwd=ROOT, text=True))
        self.await_cluster("release 0.3", 3)


def chart(it: Deployment) -> None:
    it.run(f"helm lint --strict {CHART}")
    assert it.run(f"{ROOT}/deploy/helm/manifest") == (ROOT / "deploy/kubernetes.yaml").read_text(), "regenerate deploy/kubernetes.yaml"
    everything = ("--set=zones=true,monitoring.enabled=true,tls.certManager.issuerRef.name=ca,tls.requireClientCerts=true"
                  ",backup.to=s3://a/b,backup.publicKey=age1abc,settings.memory_max=536870912,shards=6"
                  ",requireDistinctHosts=true,podLabels.team=a,image.pullSecrets={registry},userId=auto"
                  ",extraVolumes[0].name=logs,extraVolumes[0].emptyDir.medium=Memory,extraVolumeMounts[0].name=data,extraVolumeMounts[0].mountPath=/audit"
                  ",backup.extraVolumes[0].name=ca,backup.extraVolumes[0].configMap.name=ca"
                  ",backup.extraVolumeMounts[0].name=ca,backup.extraVolumeMounts[0].mountPath=/ca")
    documents = it.run(f"helm template cache {CHART} {everything}").split("\n---\n")
    assert any('steadfast_shard_leads{job="cache",namespace="default"}' in text for text in documents) and any('"536870912"' in text for text in documents)
    pods = [text for text in documents if "containers:" in text]
    assert len(pods) == 3 and not any("runAsUser" in text for text in pods)
    assert all(sum(part in text for text in pods) == 1 for part in ('"logs"', '"/audit"', '"configMap"', '"/ca"'))
    # The server does not know the kinds of cert-manager and the Prometheus operator.
    built_in = [text for text in documents if "cert-manager.io/v1" not in text and "monitoring.coreos.com/v1" not in text]
    assert len(documents) - len(built_in) == 3
    it.run("kubectl apply --dry-run=server --validate=strict -f -", "\n---\n".join(built_in))
    for wrong in "replicas=2", "replica=3", "backup.to=/backups", "tls.requireClientCerts=true":
        done = subprocess.run(["helm", "template", "cache", str(CHART), "--set", wrong], env=it.plane.environment, capture_output=True)
        assert done.returncode != 0, wrong


def orders(it: Deployment) -> None:
    for order in itertools.permutations(f"steadfast-{number}" for number in range(3)):
        it.kubelet.held = set(order)
        it.helm()
        for name in order:
            assert not any(json.loads(it.send(pod.address, "GET", "/v1/cluster"))["cluster"] for pod in it.kubelet.nodes().values())
            it.kubelet.held.remove(name)
            await_condition(name, lambda: name in it.kubelet.nodes() and answers(it.kubelet.nodes()[name].address, "/livez"))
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
            return name in it.kubelet.nodes() and not it.send(it.kubelet.nodes()[name].address, "GET", "/readyz")
        except urllib.error.HTTPError as refusal:
            return b"steadfast cluster recover" in refusal.read()

    for name in "steadfast-0", "steadfast-1":
        await_condition(f"{name} to name the recovery", lambda: waits(name) and "cluster recover" in it.kubelet.nodes()[name].log.read_text())
        assert json.loads(it.send(it.kubelet.nodes()[name].address, "GET", "/v1/cluster"))["cluster"] is None
    print("two of three volumes lost: the empty nodes wait, and name `cluster recover`")
    it.recover(cluster)
    it.await_cluster("recovered", 3)
    it.check_keys()


def upgrade_by_helm(it: Deployment) -> None:
    it.apply_release_0_3()
    with it.load():
        it.helm("token.existingSecret=steadfast", "--take-ownership --force-conflicts")
        assert list(it.await_cluster("taken over by the chart", 3).values()) == [1, 2, 3]
        it.lose_volumes(0)
        it.await_cluster("lost volume 0", 3)


def upgrade_by_manifest(it: Deployment) -> None:
    it.apply_release_0_3()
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
            f" backup.to=s3://backups/cache backup.credentialsSecret=store backup.publicKey={public_key}")
    it.await_cluster("installed with TLS", 4)
    with it.load():
        it.helm("replicas=3")
        it.await_cluster("shrunk", 3)
        it.run("kubectl create job backup --from=cronjob/steadfast-backup")
        it.run("kubectl wait job/backup --for=condition=Complete --timeout=60s")
    [stored] = (folder / "store/backups/cache").glob("*.backup.age")
    print(f"the backup job has stored {stored.name}")
