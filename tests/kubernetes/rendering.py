#!/usr/bin/env python3
"""Checks what the chart makes of its values. It needs only helm, and is also a part of tests/kubernetes/run.

  tests/kubernetes/rendering.py BINARY [CHECK ...]

With STEADFAST_TEST_WRITE=1, it rewrites the chart's list of settings from the program.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import textwrap
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "deploy/helm/steadfast"
RELEASE_COMMITS = {"0.4.0": "c132a9d8", "0.5.0": "f72ae504", "0.6.0": "f6776322"}
OPTIONS_OF_0_4: dict[str, Any] = {
    "zones": True, "monitoring": {"enabled": True, "tokenSecret": "scraper"}, "tls": {"certManager": {"issuerRef": {"name": "ca"}}},
    "backup": {"to": "s3://a/b", "publicKey": "age1abc"}, "podLabels": {"app.kubernetes.io/name": "mine"},
    "settings": {"log": "debug", "memory_max": 536870912, "correctness_probe": False},
}
ALL_OBJECTS = OPTIONS_OF_0_4 | {
    "serviceAccount": {"create": True}, "networkPolicy": {"enabled": True}, "evictionPolicy": "lru", "stream": {"to": "s3://a/c"},
    "monitoring": {"enabled": True},
}


def make_chart(folder: Path, template: str, metadata: str = "") -> Path:
    chart = Path(tempfile.mkdtemp(dir=folder))
    (chart / "Chart.yaml").write_text(f"apiVersion: v2\nname: shop\nversion: 1.0.0\n{metadata}")
    (chart / "templates").mkdir()
    (chart / "templates/all.yaml").write_text(template)
    return chart


def make_application(folder: Path) -> Path:
    """A chart that depends on ours, with a service that is named after the release `shop`."""
    service = "apiVersion: v1\nkind: Service\nmetadata: {name: shop}\nspec: {selector: {app: shop}, ports: [{port: 80}]}"
    chart = make_chart(folder, service, "dependencies: [{name: steadfast, version: '>=0.0.0', condition: steadfast.enabled}]")
    shutil.copytree(CHART, chart / "charts/steadfast")
    return chart


def unpack_chart(version: str, folder: Path) -> Path:
    chart = Path(tempfile.mkdtemp(dir=folder))
    archive = subprocess.check_output(["git", "archive", RELEASE_COMMITS[version], "deploy"], cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", chart], input=archive, check=True)
    return chart / CHART.relative_to(ROOT)


def template(chart: Path, values: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["helm", "template", "shop", chart, "--namespace=default", "--values=-"], input=values, capture_output=True, text=True)


def assert_refused(cause: str, **values: object) -> None:
    done = template(CHART, json.dumps(values))
    assert done.returncode != 0 and cause in done.stderr, f"{values}: {done.stderr or 'accepted'}"


def render(chart: Path = CHART, /, **values: Any) -> dict[str, Any]:
    """The objects of the release `shop`, by KIND/NAME."""
    done = template(chart, json.dumps(values))
    assert done.returncode == 0, done.stderr
    # Python has no parser for YAML, so Helm turns it into JSON.
    listed = "".join(f"-\n{textwrap.indent(text, '  ')}" for text in re.split(r"(?m)^---\n", done.stdout))
    with tempfile.TemporaryDirectory() as folder:
        said = template(make_chart(Path(folder), "{{ toJson .Values }}"), f"objects:\n{listed}").stdout
    objects = [it for it in json.loads(said[said.index("{"):])["objects"] if it]
    named = {f"{it['kind']}/{it['metadata']['name']}": it for it in objects}
    assert len(named) == len(objects), "two objects have one name"
    return named


def pods(objects: dict[str, Any]) -> dict[str, Any]:
    specs = {name: it["spec"].get("jobTemplate", it)["spec"] for name, it in objects.items() if "spec" in it}
    return {name: spec["template"] for name, spec in specs.items() if "template" in spec}


def containers(objects: dict[str, Any]) -> list[Any]:
    return [it for pod in pods(objects).values() for it in pod["spec"].get("initContainers", []) + pod["spec"]["containers"]]


def node(**values: Any) -> Any:
    return pods(render(**values))["StatefulSet/shop"]["spec"]


class Checks:
    def __init__(self, program: Path, folder: Path):
        self.program, self.folder = program, folder

    def lists_match_the_program(self) -> None:
        (self.folder / "unknown.toml").write_text("unknown = 1")
        said = subprocess.run([self.program, "start", "--config", self.folder / "unknown.toml"], capture_output=True, text=True).stderr
        settings = set(re.findall(r"`(\w+)`", said.partition("expected one of")[2]))
        assert settings, said
        if "STEADFAST_TEST_WRITE" in os.environ:
            (CHART / "settings.txt").write_text("".join(f"{name}\n" for name in sorted(settings)))
        stale = settings ^ set((CHART / "settings.txt").read_text().split())
        assert not stale, f"the chart's settings.txt differs from the program in {stale}: rerun with STEADFAST_TEST_WRITE=1"
        said = subprocess.check_output([self.program, "cluster", "eviction", "--help"], text=True)
        [policies] = re.findall(r"\[possible values: ([^]]*)]", said)
        schema = json.loads((CHART / "values.schema.json").read_text())
        assert set(schema["properties"]["evictionPolicy"]["enum"]) == {"", *policies.replace(",", " ").split()}

    def misspelt_setting(self) -> None:
        assert_refused("settings.hold_upgarde is not a setting", settings={"hold_upgarde": True})
        assert_refused("use the value `zones`", settings={"zone": "a"})
        assert {"name": "STEADFAST_HOLD_UPGRADE", "value": "true"} in node(settings={"hold_upgrade": True})["containers"][0]["env"]

    def image(self) -> None:
        digest = "sha256:" + "0a" * 32
        for image, expected in ({"tag": 20270101}, "20270101"), ({"tag": 0}, "0"), ({"tag": "1.10", "digest": digest}, f"1.10@{digest}"):
            found = {it["image"] for it in containers(render(image=image))}
            assert found == {f"steadfast:{expected}"}, found
        assert_refused("digest", image={"digest": "sha256:short"})

    def dependency(self) -> None:
        application = make_application(self.folder)
        for naming in {"fullnameOverride": "shop-cache"}, {"nameOverride": "cache"}:
            objects = render(application, steadfast=ALL_OBJECTS | naming | {"enabled": True})
            del objects["Service/shop"]
            assert "StatefulSet/shop-cache" in objects
            text = json.dumps(objects).replace('"app.kubernetes.io/instance": "shop"', "")
            assert not re.search(r"shop(?!-cache)", text), text
        assert list(render(application, steadfast={"enabled": False})) == ["Service/shop"]
        assert_refused("more than 45", fullnameOverride="a" * 46)

    def values_of_0_4(self) -> None:
        """They give the same objects as then, but for more labels and annotations, named target ports, and the wait before a stop."""
        def without_wait(objects: dict[str, Any]) -> dict[str, Any]:
            del objects["Service/shop-ready"]
            pod = pods(objects)["StatefulSet/shop"]["spec"]
            [it] = pod["containers"]
            assert pod["terminationGracePeriodSeconds"] == 3600 and pod.pop("shareProcessNamespace")
            it["lifecycle"]["preStop"]["exec"]["command"] = ["sleep", "3"]
            for probe in "startupProbe", "livenessProbe":
                pod["terminationGracePeriodSeconds"] = it[probe].pop("terminationGracePeriodSeconds")
            return objects

        def assert_kept(old: Any, new: Any, path: str) -> None:
            if isinstance(old, dict):
                # See exceptions.toml: values-of-chart-0-4.
                assert new.keys() - old.keys() <= {"metadata", "labels", "annotations", "targetPort"} or path.endswith(".labels"), path
                for key in old.keys() - {"image", "token", "groups"}:
                    assert_kept(old[key], new[key], f"{path}.{key}")
            elif isinstance(old, list) and not path.endswith("volumeClaimTemplates"):
                for before, after in zip(old, new, strict=True):
                    assert_kept(before, after, path)
            else:
                assert old == new, f"{path}: {old} has become {new}"

        released = unpack_chart("0.4.0", self.folder)
        # What --reuse-values renders: these templates with the defaults of 0.4.
        reused = shutil.copytree(CHART, self.folder / "reused")
        shutil.copy(released / "values.yaml", reused)
        for chart in CHART, reused:
            for values in {}, OPTIONS_OF_0_4:
                assert_kept(render(released, **values), without_wait(render(chart, **values)), "")
        assert render(reused, **ALL_OBJECTS).keys() == render(**ALL_OBJECTS).keys()

    def labels(self) -> None:
        objects = render(**ALL_OBJECTS, commonLabels={"team": "a", "app": "other"})
        assert all(it["metadata"]["labels"]["team"] == "a" for it in [*objects.values(), *pods(objects).values()])
        assert all(pod["metadata"]["labels"]["app"] == name.split("/")[1] for name, pod in pods(objects).items())

    def hooks(self) -> None:
        resources, annotations = {"limits": {"memory": "64Mi"}}, {"mesh": "off"}
        objects = render(evictionPolicy="lru", hooks={"resources": resources, "podAnnotations": annotations})
        jobs = {name: it for name, it in objects.items() if it["kind"] == "Job"}
        assert [it["resources"] for it in containers(jobs)] == [resources] * 3
        assert [it["metadata"]["annotations"] for it in pods(jobs).values()] == [annotations] * 2

    def login_of_prometheus(self) -> None:
        objects = render(monitoring={"enabled": True}, token={"existingSecret": "cluster-token"})
        [endpoint] = objects["ServiceMonitor/shop"]["spec"]["endpoints"]
        assert endpoint == {"port": "http", "basicAuth": {key: {"name": "shop-metrics-login", "key": key} for key in ("username", "password")}}
        assert {"Secret/shop-metrics-login", "Job/shop-metrics"} <= objects.keys()
        for monitoring in {"enabled": False}, {"enabled": True, "tokenSecret": "scraper"}:
            objects = render(monitoring=monitoring)
            assert not any("metrics" in name for name in objects)
        [endpoint] = objects["ServiceMonitor/shop"]["spec"]["endpoints"]
        assert endpoint == {"port": "http", "authorization": {"credentials": {"name": "scraper", "key": "token"}}}

    def checksum_follows_the_pods(self) -> None:
        def checksum(**values: Any) -> str:
            return str(render(**values)["StatefulSet/shop"]["metadata"]["annotations"]["checksum/pod-template"])

        assert checksum() == checksum(replicas=5, evictionPolicy="lru") != checksum(settings={"log_format": "json"})

    def ports(self) -> None:
        ports = {"http": 8080, "peer": 8081, "redis": 6379, "redis-cluster": 6380, "memcached": 11211, "sentinel": 26379}
        objects = render(**ALL_OBJECTS | {"settings": {name.replace("-", "_"): f"[::]:{port}" for name, port in ports.items()}, "userId": 1})
        assert not re.search(r"\b7[3-8]01\b", json.dumps(objects))
        assert {it["name"]: it["containerPort"] for container in containers(objects) for it in container.get("ports", [])} == ports
        assert {it["name"]: it["port"] for it in objects["Service/shop-nodes"]["spec"]["ports"]} == ports
        del ports["peer"]
        assert {it["targetPort"]: it["port"] for it in objects["Service/shop"]["spec"]["ports"]} == ports
        for wrong in 6379, "0.0.0.0:0", "0.0.0.0:65536":
            assert_refused("must be an address with a port", settings={"redis": wrong})
        assert_refused("settings.http and settings.redis both", settings={"redis": "0.0.0.0:7301"})
        objects = render(settings={"memcached": "", "redis_cluster": ""})
        assert {it["name"] for it in objects["Service/shop"]["spec"]["ports"]} == {"http", "redis", "sentinel"}
        assert not re.search(r"\b7[67]01\b", json.dumps(objects))
        for needed in "http", "peer":
            assert_refused("must be an address with a port", settings={needed: ""})

    def placement(self) -> None:
        rule, rack, zone = "requiredDuringSchedulingIgnoredDuringExecution", {"topologyKey": "rack"}, {"topologyKey": "topology.kubernetes.io/zone"}
        affinity = node(requireDistinctHosts=True, affinity={"podAffinity": {rule: [zone]}, "podAntiAffinity": {rule: [rack]}})["affinity"]
        assert affinity["podAffinity"] == {rule: [zone]}
        assert [it["topologyKey"] for it in affinity["podAntiAffinity"][rule]] == ["rack", "kubernetes.io/hostname"]
        usual = {"maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {"matchLabels": {"app": "shop"}}}
        loose = zone | {"whenUnsatisfiable": "ScheduleAnyway"}
        for given, expected in ([rack], [rack, zone]), ([loose], [loose]):
            assert node(zones=True, topologySpreadConstraints=given)["topologySpreadConstraints"] == [usual | it for it in expected]
        assert "PodDisruptionBudget/shop" not in render(podDisruptionBudget={"enabled": False})
        policy = {"unhealthyPodEvictionPolicy": "AlwaysAllow"}
        assert policy.items() <= render(podDisruptionBudget=policy)["PodDisruptionBudget/shop"]["spec"].items()

    def security(self) -> None:
        objects = render(**ALL_OBJECTS, podSecurityContext={"fsGroup": 0}, securityContext={"readOnlyRootFilesystem": False})
        for name, pod in pods(objects).items():
            assert {"fsGroup": 0, "runAsUser": 7301}.items() <= pod["spec"]["securityContext"].items()
            assert pod["spec"].get("serviceAccountName") == (None if name == "Job/shop-shrink" else "shop")
        for it in containers(objects):
            assert {"readOnlyRootFilesystem": False, "allowPrivilegeEscalation": False}.items() <= it["securityContext"].items()
        objects = render(serviceAccount={"name": "ours"}, backup={"to": "s3://a/b", "serviceAccountName": "store"})
        assert "ServiceAccount/ours" not in objects
        assert sorted(pod["spec"]["serviceAccountName"] for pod in pods(objects).values()) == ["ours", "ours", "store"]

    def probes(self) -> None:
        tcp = {"tcpSocket": {"port": "redis"}, "periodSeconds": 7}
        [it] = node(startupProbe={"failureThreshold": 900}, livenessProbe={"enabled": False}, readinessProbe=tcp)["containers"]
        assert it["startupProbe"] == {"httpGet": {"path": "/livez", "port": "http"}, "periodSeconds": 2, "failureThreshold": 900,
                                      "terminationGracePeriodSeconds": 20}
        assert "livenessProbe" not in it and it["readinessProbe"] == tcp
        assert_refused("readinessProbe", readinessProbe={"enabled": False})

    def network_policy(self) -> None:
        objects = render(**ALL_OBJECTS | {"networkPolicy": {"enabled": True, "clients": [{"podSelector": {"matchLabels": {"app": "web"}}}]}})

        def open_ports(labels: dict[str, str]) -> set[str]:
            return {it["port"] for rule in objects["NetworkPolicy/shop"]["spec"]["ingress"] for it in rule.get("ports", [{"port": "all"}])
                    if any(peer["podSelector"]["matchLabels"].items() <= labels.items() for peer in rule["from"])}

        assert open_ports({"app": "web"}) == {"http", "redis", "redis-cluster", "memcached", "sentinel"} and not open_ports({"app": "other"})
        for owner, pod in pods(objects).items():
            kind, name = owner.split("/")
            labels = pod["metadata"]["labels"] | ({"job-name": name} if kind == "Job" else {})
            assert open_ports(labels) == {"all" if kind == "StatefulSet" else "http"}, owner

    def stream(self) -> None:
        directory = {"to": "/files/cache", "keep": "7d", "extraVolumeMounts": [{"name": "files", "mountPath": "/files"}]}
        [it] = pods(render(stream=directory))["Deployment/shop-stream"]["spec"]["containers"]
        assert it["args"] == ["stream", "--to=/files/cache", "--keep=7d", "--every=3s"]
        assert_refused("on none of stream.extraVolumeMounts", stream=directory | {"to": "/files2"})
        assert_refused("names a standby", stream={"to": "http://standby:7301", "publicKey": "age1abc"})
        assert_refused("needs the https:// URLs", stream={"to": "http://standby:7301", "standbyCaSecret": "ca"})
        assert_refused("needs the URLs of a standby", stream={"to": "s3://a/b", "standbyTokenSecret": "token"})


def check(program: Path, *names: str) -> None:
    with tempfile.TemporaryDirectory() as folder:
        for name in names or [name for name in vars(Checks) if not name.startswith("_")]:
            getattr(Checks(program, Path(folder)), name)()
            print(f"{name}: ok", flush=True)


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    check(Path(sys.argv[1]).resolve(), *sys.argv[2:])
