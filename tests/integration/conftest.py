"""Real clusters for tests, and the doctor run on them as a user runs it."""

from __future__ import annotations

import asyncio
import json
import subprocess
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults.common import MadeFault
from tests.support.program import PROGRAM, call

__all__ = ["MODES", "PROGRAM", "Doctor", "StartBroken"]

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


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Callable[..., Lab]]:
    """Return a function that starts a lab for this test."""
    labs: list[Lab] = []
    numbers = count()

    def begin(nodes: int = 3, server: Path | None = None, **options: Any) -> Lab:
        lab = asyncio.run(Lab.create(tmp_path / f"lab{next(numbers)}", nodes=nodes, server=server, **options))
        labs.append(lab)
        return lab

    yield begin
    for lab in labs:
        asyncio.run(lab.stop())


@pytest.fixture
def start_broken(start: Callable[..., Lab]) -> StartBroken:
    """Return a function that starts a lab with a fault. If the servers thwart the fault, it gets a new lab."""

    def begin(fault: str, nodes: int = 3, *, tls: bool = False, **options: str) -> tuple[Lab, MadeFault]:
        made: list[MadeFault] = []

        async def break_(lab: Lab) -> None:
            made.append(await lab.break_(fault, **options))

        return start(nodes, tls=tls, finish=break_), made[-1]

    return begin


@pytest.fixture(scope="session")
def origin(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directories of a real cluster of three, filled, then stopped."""

    async def make() -> Path:
        async with Lab.running(tmp_path_factory.mktemp("origin") / "lab") as lab:
            return lab.root

    return asyncio.run(make())
