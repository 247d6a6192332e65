"""A real Prometheus, started from the text that `lictor dashboard` prints."""

import contextlib
import json
import subprocess
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

import yaml

from tests.support.tools import need_program
from tests.support.waiting import until


class Prometheus:
    """A context manager. Only the waiting times in `configuration` and `rules` are changed: all become short.

    `inside` enters the network in which it runs, such as `Host.inside`.
    """

    def __init__(
        self,
        folder: Path,
        configuration: str,
        rules: str = "groups: []",
        port: int = 9090,
        inside: Callable[[], contextlib.AbstractContextManager[None]] = contextlib.nullcontext,
    ) -> None:
        self._folder, self._port, self._inside = folder, port, inside
        self.log = folder / "prometheus.log"
        folder.mkdir(parents=True, exist_ok=True)
        settings, groups = yaml.safe_load(configuration), yaml.safe_load(rules)
        settings["global"] = {"evaluation_interval": "1s"}
        for job in settings["scrape_configs"]:
            job["scrape_interval"] = "2s"
            for discovery in job.get("http_sd_configs", ()):
                discovery["refresh_interval"] = "2s"
        for group in groups["groups"]:
            for rule in group["rules"]:
                rule["for"] = "2s"
        (folder / "prometheus.yml").write_text(yaml.safe_dump(settings))
        (folder / "lictor-alerts.yml").write_text(yaml.safe_dump(groups))

    def __enter__(self) -> "Prometheus":
        command = [need_program("prometheus"), "--config.file=prometheus.yml", "--storage.tsdb.path=data"]
        command.append(f"--web.listen-address=127.0.0.1:{self._port}")
        with self.log.open("ab") as log, self._inside():
            self._process = subprocess.Popen(command, cwd=self._folder, stdout=log, stderr=log)
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.wait()

    def get(self, path: str, **params: str) -> Any:
        """Return the data of a route below /api/v1/. Raises OSError while it starts, RuntimeError for a bad query."""
        url = f"http://127.0.0.1:{self._port}/api/v1/{path}?{urllib.parse.urlencode(params)}"
        try:
            with self._inside(), urllib.request.urlopen(url, timeout=30) as response:
                return json.load(response)["data"]
        except urllib.error.HTTPError as error:
            if error.code == 503:
                raise
            raise RuntimeError(f"{params}: {error.read().decode()}") from None

    def query(self, query: str, label: str = "instance") -> dict[str, float]:
        """Return the values of a query by one label, without NaN. Grafana's variables select everything."""
        text = query.replace("$service", ".*").replace("$__rate_interval", "1m")
        rows = self.get("query", query=text)["result"]
        return {row["metric"].get(label, ""): float(row["value"][1]) for row in rows if row["value"][1] != "NaN"}

    def list_alerts(self) -> list[tuple[str, str]]:
        """Return the name and the summary of each alert that is firing."""
        firing = (alert for alert in self.get("alerts")["alerts"] if alert["state"] == "firing")
        return sorted((alert["labels"]["alertname"], alert["annotations"]["summary"]) for alert in firing)

    def until(self, condition: Callable[[], Any], what: str = "") -> Any:
        """Wait for a condition; a failure shows the alerts, the targets and the log."""
        return until(
            condition, what=what, logs=self._describe, has_failed=lambda: self._process.poll() is not None, interval=0.5
        )

    def wait_for_alert(self, name: str) -> list[str]:
        """Wait until an alert is firing, and return its summaries."""
        summaries: list[str] = self.until(lambda: [text for alert, text in self.list_alerts() if alert == name], name)
        return summaries

    def _describe(self) -> str:
        lines = [self.log.read_text()[-2000:]]
        with contextlib.suppress(OSError):
            lines += map(str, self.list_alerts())
            lines += [f"{item['scrapeUrl']} {item['lastError']}" for item in self.get("targets")["activeTargets"]]
        return "\n".join(lines)
