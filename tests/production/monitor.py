"""A real Prometheus, with the alert rules that the packages install."""

import contextlib
import json
import re
import urllib.parse
import urllib.request
from pathlib import Path
from typing import Any

from launcher import HOST, await_port
from machines import Machine
from sites import Site
from testbed import Tool

RULES = Path(__file__).resolve().parents[2] / "deploy/alerts.yaml"
PORT = 9090
SCRAPE_S = 15
UNITS_S = {"s": 1, "m": 60, "h": 3_600}


def rules(speed: int) -> str:
    """The rules, with their waits and windows divided by the speed."""
    text = RULES.read_text().replace('job="steadfast"', 'job=~"steadfast.*"')
    return re.sub(r"(for: |\[)(\d+)([smh])\b", lambda it: f"{it[1]}{int(it[2]) * UNITS_S[it[3]] // speed}s", text)


class Prometheus(contextlib.ExitStack):
    def __init__(self, folder: Path, sites: list[Site], token: Path, speed: int):
        super().__init__()
        self.folder, self.sites = folder, sites
        folder.mkdir()
        (folder / "alerts.yaml").write_text(rules(speed))
        self.discover()
        # Two clusters must not share a job, by which the rules group their shards.
        jobs = [{"job_name": "steadfast" if site is sites[0] else f"steadfast-{site.name}", "scheme": "https",
                 "tls_config": {"ca_file": f"{site.certificates}/ca.pem"}, "authorization": {"credentials_file": str(token)},
                 "file_sd_configs": [{"files": [f"{site.name}.json"]}]} for site in sites]
        interval = f"{1_000 * SCRAPE_S // speed}ms"
        settings = {"global": {"scrape_interval": interval, "evaluation_interval": interval}, "rule_files": ["alerts.yaml"], "scrape_configs": jobs}
        (folder / "prometheus.yaml").write_text(json.dumps(settings))
        command = ["prometheus", "--config.file=prometheus.yaml", "--storage.tsdb.path=data", f"--web.listen-address={HOST}:{PORT}"]
        server = self.enter_context(Tool(command, sites[0].environment, folder / "prometheus.log"))
        await_port(PORT, server.process, server.log)

    def discover(self) -> None:
        """Has it scrape the machines that the sites have now."""
        for site in self.sites:
            written = self.folder / "targets.new"
            written.write_text(json.dumps([{"targets": [it.endpoint("http") for it in site.machines]}]))
            written.replace(self.folder / f"{site.name}.json")

    def query(self, expression: str) -> list[dict[str, Any]]:
        with urllib.request.urlopen(f"http://{HOST}:{PORT}/api/v1/query?query={urllib.parse.quote(expression)}", timeout=30) as response:
            return [it["metric"] for it in json.load(response)["data"]["result"]]

    def is_firing(self, alert: str, machine: Machine) -> bool:
        return bool(self.query(f'ALERTS{{alertname="{alert}", alertstate="firing", instance="{machine.endpoint("http")}"}}'))

    def active(self) -> list[str]:
        """The alerts that fire, or will unless something changes."""
        return sorted(f"{it['alertname']} of {it.get('instance', it.get('job'))}" for it in self.query("ALERTS"))

    def ever_fired(self) -> set[str]:
        return {it["alertname"] for it in self.query('count_over_time(ALERTS{alertstate="firing"}[1d])')}
