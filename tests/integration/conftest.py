"""Real clusters for tests, and the doctor run on them as a user runs it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults.common import MadeFault
from symphony_doctor.lab.state import STATE_FILE
from tests.support.diagnosing import StartBroken
from tests.support.kubernetes import Kubernetes
from tests.support.running_kubernetes import kubernetes_with_image
from tests.support.volumes import stopped_lab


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
        # other processes can have started the nodes of a detached lab, or removed it with `lab down`
        is_shared = lab.state.detached and (lab.root / STATE_FILE).exists()
        asyncio.run((Lab.open(lab.root) if is_shared else lab).stop())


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


@pytest.fixture(scope="module")
def runtime(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Kubernetes, Lab]]:
    """A running Kubernetes with the image of an instance, and a stopped lab whose files the pods get."""
    root = tmp_path_factory.mktemp("runtime")
    lab = stopped_lab(root / "lab")
    with kubernetes_with_image(root) as cluster:
        yield cluster, lab
