"""``symphony-doctor run`` on a lab, and the findings of its report."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Callable
from typing import Any

from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults.common import MadeFault
from tests.support.program import call

MODES = ("both", "nats", "files")

StartBroken = Callable[..., tuple[Lab, MadeFault]]


class Doctor:
    """Runs ``symphony-doctor run`` on a lab."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab

    def arguments(self, mode: str) -> list[str]:
        """Return what gives the doctor files only, NATS only, or both."""
        nodes = [argument for node in self.lab.nodes for argument in ("--node", str(node.directory))]
        credentials = ["--creds", str(self.lab.system_credentials)]
        if self.lab.authority is not None:
            credentials += ["--tlsca", str(self.lab.authority)]
        servers = ["--server", ",".join(node.client_url for node in self.lab.nodes)]
        return {
            "both": [*nodes, *credentials],
            "nats": [*servers, *credentials],
            "files": [*nodes, "--offline"],
        }[mode]

    def run(self, mode: str, *more: str) -> tuple[int, dict[str, Any]]:
        """Return the exit status and the report."""
        return self.run_with(*self.arguments(mode), *more)

    def run_with(self, *arguments: str) -> tuple[int, dict[str, Any]]:
        """Return the exit status and the report for any arguments of ``run``."""
        done = self._run(*arguments)
        assert done.stdout, done.stderr
        report: dict[str, Any] = json.loads(done.stdout)
        # pytest shows it where a test fails, which may be a run that nobody can repeat
        print(done.returncode, arguments, json.dumps([report.get("unseen"), report["findings"], report["checks"]]))  # noqa: T201
        return done.returncode, report

    def run_raw(self, mode: str, *more: str) -> subprocess.CompletedProcess[str]:
        """Return the process as it ended."""
        return self._run(*self.arguments(mode), *more)

    def _run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return call("run", *arguments, "--format", "json")


def above_info(report: dict[str, Any]) -> list[dict[str, Any]]:
    return [finding for finding in report["findings"] if finding["severity"] != "info"]


def roots(report: dict[str, Any]) -> list[tuple[str, str, tuple[str, ...], str]]:
    return [
        (finding["code"], finding["severity"], tuple(finding["nodes"]), finding["subject"]["name"])
        for finding in above_info(report)
        if finding["cause"] is None
    ]
