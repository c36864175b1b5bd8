"""The five main faults on three hosts: `fix` against a script that knows the fault.

Run as root: python -m benchmarks.repairing [ROUNDS] [FAULT...]

Each side gets a new cluster with the same fault. `fix` is timed from its start on node1 to its healthy last line. The
script makes the same change, and waits until all servers report current replicas. It checks nothing before, and
compares no data afterwards. A diagnosis is `run --ssh`: on the broken cluster, and on the healthy one after the repair.
It needs what the tests of hosts need; see CONTRIBUTING.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import statistics
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import NamedTuple

from benchmarks._paired import print_ratio, ratios
from symphony_doctor.lab import buckets, control, layout, sample_data
from symphony_doctor.lab.faults import common
from symphony_doctor.lab.faults.common import MadeFault
from tests.hosts.lab import HostLab, lab_of_hosts
from tests.hosts.machine import why_impossible
from tests.support.program import Done

ROUNDS = 3
MAX_RATIO = 2.0

_FAULTY = "node2"
_FIX = f"fix --ssh --restart --temporary-keys --yes --yes-destructive {_FAULTY}"
_WITHIN = 120.0


class Fault(NamedTuple):
    """How a fault is made on ``_FAULTY``, and the change that repairs it."""

    make: Callable[[HostLab], Awaitable[MadeFault]]
    repair: Callable[[HostLab, MadeFault], Awaitable[None]]


def _of_lab(name: str) -> Callable[[HostLab], Awaitable[MadeFault]]:
    return lambda lab: lab.break_(name, _FAULTY)


async def _copy_identity(lab: HostLab, _: MadeFault) -> None:
    node = lab.node(_FAULTY)
    lab[_FAULTY].sh("systemctl stop symphony")
    layout.write_node(node.directory, node, common.addresses(lab), lab.keys.identity, tls=lab.state.tls)
    for folder in (layout.STORAGE, layout.ACCOUNTS):
        (node.directory / folder).rename(node.directory / f"{folder}.old")
        (node.directory / folder).mkdir()
    for file in (lab.node("node1").directory / layout.ACCOUNTS).iterdir():
        (node.directory / layout.ACCOUNTS / file.name).write_bytes(file.read_bytes())
    await lab.start_node(_FAULTY)


def _route_to_node3(lab: HostLab) -> tuple[str, str]:
    """Return the right address of the route, and one with a wrong port."""
    node = lab.node("node3")
    return f"{node.domain_name}:{node.route_port}", f"{node.domain_name}:{node.route_port + 2}"


async def _mistype_route(lab: HostLab) -> MadeFault:
    await common.reconfigure(lab, _FAULTY, *_route_to_node3(lab))
    return MadeFault("a route has a wrong port", nodes=(_FAULTY,))


async def _correct_route(lab: HostLab, _: MadeFault) -> None:
    right, wrong = _route_to_node3(lab)
    common.edit_nats_config(lab, _FAULTY, wrong, right)
    await _restart(lab, _)


async def _push_jwt(lab: HostLab, made: MadeFault) -> None:
    jwt = common.jwt_file(lab, "node1", made.account or "").read_text()
    async with lab.system_client() as system:
        # a resolver writes the file again only for a text that differs from its last one
        for text in (f"{jwt}\n", jwt):
            await control.push_account(system, text, expect=len(lab.nodes))


async def _scale(lab: HostLab, made: MadeFault) -> None:
    owner = next(user for user in lab.keys.users if user.key == made.account)
    async with lab.client(owner.name) as client:
        config = buckets.bucket_config(made.stream or "", len(lab.nodes))
        await buckets.request(client, f"STREAM.UPDATE.{made.stream}", config)


async def _restart(lab: HostLab, _: MadeFault) -> None:
    lab[_FAULTY].sh("systemctl stop symphony")
    lab.follow_services()
    await lab.start_node(_FAULTY)


FAULTS = {
    "identity": Fault(_of_lab("wizard-per-node"), _copy_identity),
    "route": Fault(_mistype_route, _correct_route),
    "jwt": Fault(_of_lab("missing-jwt"), _push_jwt),
    "replicas": Fault(_of_lab("r1-bucket"), _scale),
    "directory": Fault(_of_lab("missing-stream-directory"), _restart),
}


@contextlib.contextmanager
def _broken(fault: Fault) -> Iterator[tuple[HostLab, MadeFault]]:
    with tempfile.TemporaryDirectory(prefix="symphony-benchmark-") as folder, lab_of_hosts(Path(folder)) as lab:
        made = asyncio.run(fault.make(lab))
        lab.set_system_seed(is_there=True)
        for node in lab.nodes:
            lab.give_to_service(node.name)
        yield lab, made


def _seconds_of_script(fault: Fault) -> float:
    async def repair_and_wait() -> None:
        await fault.repair(lab, made)
        await sample_data.wait_current(lab, "node1", within=_WITHIN)

    with _broken(fault) as (lab, made):
        began = time.perf_counter()
        asyncio.run(repair_and_wait())
        return time.perf_counter() - began


def _timed(lab: HostLab, arguments: str) -> tuple[float, Done]:
    began = time.perf_counter()
    done = lab["node1"].doctor(arguments)
    return time.perf_counter() - began, done


def _seconds_of_doctor(fault: Fault) -> tuple[float, float, float]:
    """Return the seconds of the repair, of a diagnosis of the fault, and of one of the healthy cluster."""
    with _broken(fault) as (lab, _), lab.following():
        diagnosis, before = _timed(lab, "run --ssh")
        repair, after = _timed(lab, _FIX)
        healthy, last = _timed(lab, "run --ssh")
    assert last.status == 0, last.out
    assert "symphony-doctor fix" in before.out, before.out
    assert after.status == 0, after.out
    assert after.out.splitlines()[-1].startswith("Healthy"), after.out
    return repair, diagnosis, healthy


def main(rounds: int, names: tuple[str, ...] = tuple(FAULTS)) -> None:
    """Print the medians and the ratio of each fault."""
    if why := why_impossible():
        print(f"repairing: {why}")
        return
    print(f"fix on three hosts, {rounds} rounds:")
    for name in names:
        fault = FAULTS[name]
        measured = [(_seconds_of_script(fault), *_seconds_of_doctor(fault)) for _ in range(rounds)]
        scripts, fixes, faulty, healthy = zip(*measured, strict=True)
        medians = map(statistics.median, (scripts, fixes, faulty, healthy))
        print("  {}: script {:.2f} s, fix {:.1f} s, diagnosis {:.1f} s, healthy {:.1f} s".format(name, *medians))
        unavoidable = [script + diagnosis for script, diagnosis in zip(scripts, healthy, strict=True)]
        print_ratio("  fix / (script + healthy diagnosis)", ratios(fixes, unavoidable), most=MAX_RATIO)
        print_ratio("  diagnosis / healthy diagnosis", ratios(faulty, healthy), most=MAX_RATIO)


if __name__ == "__main__":
    main(int(sys.argv[1]) if sys.argv[1:] else ROUNDS, tuple(sys.argv[2:] or FAULTS))
