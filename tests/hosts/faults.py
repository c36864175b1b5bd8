"""The faults of the lab on hosts, and what the doctor finds with each kind of access."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
from collections.abc import Callable, Coroutine, Iterator
from functools import cache
from pathlib import Path

import nats.errors

from symphony_doctor.lab import leadership, sample_data
from symphony_doctor.lab.attempts import log_failed_attempt
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.faults.common import MadeFault
from symphony_doctor.lab.faults.routes import wait_until_cut
from tests.support.expected import EXPECTED, LAB_FAULTS, Expected
from tests.support.namespaces import OPERATOR
from tests.support.program import Done
from tests.support.recordings import fullest_last

from .lab import HostLab, lab_of_hosts, roots
from .machine import SERVICE_USER

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "access.md"

_ATTEMPTS = 3

ON_ONE_HOST = {"port-clash", "store-shared"}
"""Faults that need two nodes on one host."""

FAULTS = {name: each for name, each in EXPECTED.items() if name not in ON_ONE_HOST} | {
    "cluster-info": LAB_FAULTS["cluster-info"],
    "dead-host": Expected("QU002", "error", lambda _: "quorum"),
}

SAME = {"route-partition": "RT003", "dead-host": "QU004", "absent-replica": "JS002"}
"""The same fault as it looks from its own node, or in the stores."""

SYMPTOMS = {
    "certificate-host": {"LG004"},
    "config-pitfall": {"CF009"},
    "foreign-jwt": {"AC009"},
    "operator-differs": {"AC009", "JS003"},
    "replica-diverged": {"JS003"},
    "resolver-memory": {"JS003"},
    "route-password": {"LG004"},
    "route-tls-one-side": {"RT006", "LG004"},
    "system-account-differs": {"ID007", "RT006", "LG004", "LG005"},
    "too-few-files": {"SV006"},
    "wizard-per-node": {"ID007", "LG001", "LG004"},
    "wizard-showing": {"QU002"},
}
"""What is true, and reported as a root cause where the evidence of the fault itself is out of reach."""

ACCESS = ("meta log", "Symphony seed", "monitoring port", "system account")
ANY = "any node"
FAULTY = "its node"
SSH = "`--ssh`"
NEVER = "no"
"""From where a fault is found, as the table has it."""


@contextlib.contextmanager
def broken(
    fault: str,
    folder: Path,
    *,
    monitoring: bool = True,
    prepare: Callable[[HostLab], Coroutine[None, None, None]] | None = None,
) -> Iterator[tuple[HostLab, MadeFault]]:
    """Give a cluster with a fault, made after ``prepare``. If the servers thwart the fault, it gets new hosts."""
    for attempt in range(1, _ATTEMPTS + 1):
        place = folder / str(attempt)
        place.mkdir()
        options = {"tls": FAULTS[fault].tls, "monitoring": monitoring, "network_faults": fault == "dead-host"}
        with lab_of_hosts(place, FAULTS[fault].size, **options) as lab:
            try:
                if prepare is not None:
                    asyncio.run(prepare(lab))
                made = asyncio.run(_make(lab, fault))
            except (LabError, nats.errors.Error) as error:
                if attempt == _ATTEMPTS:
                    raise
                log_failed_attempt(attempt, error)
                continue
            for node in lab.nodes:
                lab.give_to_service(node.name)
            lab.lower_server_priority()
            yield lab, made
            return


async def _make(lab: HostLab, fault: str) -> MadeFault:
    if fault == "foreign-cluster":
        return await lab.break_(fault, host=lab.network.address(OPERATOR))
    if fault == "dead-host":
        await lab.stop_node("node2", kill=True)
        # cut off at once, the host's last packets would reach its peers only at times
        await sample_data.wait_settled(lab, ("node1", "node3"))
        lab.network.cut_off("node2")
        return MadeFault("", ("node2",), fault=fault)
    if fault == "too-few-files":
        with _as_service_user():
            return await lab.break_(fault)
    if fault != "route-partition":
        return await lab.break_(fault)
    await leadership.move_leaders(lab, "node3")
    await lab.stop_node("node2")
    for one, other in (("node1", "node2"), ("node2", "node1")):
        lab.block(one, f"to {lab.network.address(other)} dport 6222")
    await lab.start_node("node2")
    await wait_until_cut(lab, "node1", "node2")
    return MadeFault("", ("node2", "node1"), fault=fault)


@contextlib.contextmanager
def _as_service_user() -> Iterator[None]:
    """Have the real ids of the service: in a container, root may not change the limits of other users."""
    os.setresgid(SERVICE_USER, 0, 0)
    os.setresuid(SERVICE_USER, 0, 0)
    try:
        yield
    finally:
        os.setresuid(0, 0, 0)
        os.setresgid(0, 0, 0)


def diagnose(lab: HostLab, made: MadeFault, access: str, place: str) -> Done:
    """Run the doctor with one kind of access: on a node without the fault, on that with it, or with ``--ssh``."""
    lab.set_system_seed(is_there=access == "system account")
    lab.set_monitoring(is_open=access == "monitoring port")
    names = [node.name for node in lab.nodes]
    other = next((name for name in names if name not in made.nodes), names[0])
    own = next((name for name in made.nodes if name in names), other)
    options = [*FAULTS[made.fault].options] if made.fault in FAULTS else []
    if place == SSH:
        options.append("--ssh")
    if access == "meta log":
        options.append("--no-seeds")
    if made.fault == "route-password":
        # the refused servers reconnect without a pause, and a busy machine then needs long for their journal
        options += ["--timeout", "30s"]
    return lab[own if place == FAULTY else other].doctor(f"run --json {' '.join(options)}")


@cache
def documented() -> dict[str, tuple[str, ...]]:
    """Return the table of the documentation: by fault, from where each kind of access finds it."""
    rows = re.findall(r"^\| ((?:`[a-z0-9-]+` \([A-Z]{2}\d{3}\),? )+)\|(.*)\|$", PAGE.read_text(), re.MULTILINE)
    return {
        fault: tuple(cell.strip() for cell in cells.split("|"))
        for faults, cells in rows
        for fault in re.findall(r"`(.+?)`", faults)
    }


def _places(fault: str) -> dict[str, str]:
    return dict(zip(ACCESS, documented()[fault], strict=True))


def bundle_name(access: str, place: str) -> str:
    return "-".join(re.findall(r"\w+", f"{access} {place}".lower()))


def views(fault: str) -> dict[str, tuple[str, str]]:
    """Return the access and the place of each run that proves a row of the table, by the name of its bundle."""
    places = _places(fault)
    weak = ACCESS[:2]
    strong = ACCESS[2:]
    runs = {(access, place) for access, place in places.items() if place != NEVER}
    runs |= {(each, ANY) for each in weak} | {(each, SSH) for each in strong}
    # "any node" includes the node with the fault, whose evidence differs most
    runs |= {(each, FAULTY) for each in weak if places[each] == ANY}
    by_name = {bundle_name(*each): each for each in sorted(runs)}
    return {name: by_name[name] for name in fullest_last("hosts", by_name)}


def assert_as_documented(fault: str, size: int, access: str, place: str, done: Done) -> None:
    """Assert that a fault is found as the table has it, and that nothing false is reported."""
    places = _places(fault)
    report = done.report
    codes = {FAULTS[fault].code, SAME.get(fault, FAULTS[fault].code)}
    found = {code for code, _ in roots(done)}
    assert found <= codes | SYMPTOMS.get(fault, set()), (access, place, done.out)
    if places[access] in {place, ANY} or (place == SSH and places[access] != NEVER):
        assert found & codes, (access, place, done.out)
    is_alone = fault == "wizard-showing" and place not in {ANY, SSH}
    assert len(report["cluster"]["nodes"]) == (1 if is_alone else size)
    remedies = [each["remedies"] for each in report["findings"]]
    assert (report["summary"]["crashed"], "nats-server" in str(remedies)) == (0, False)
