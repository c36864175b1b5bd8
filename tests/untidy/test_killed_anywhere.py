"""Kills the runner at each failpoint of a plan, on untidy data and under load. Then it continues, or undoes."""

from __future__ import annotations

import asyncio
import os
import pkgutil
import random
import re
import shlex
import signal
import sys
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from importlib import import_module
from inspect import isabstract
from itertools import count
from pathlib import Path

import pytest

import symphony_doctor
from symphony_doctor.changes.session.runner.step import ChangeStep
from symphony_doctor.lab.faults.common import edit_nats_config
from tests.plugins import draws
from tests.support.program import lab_service
from tests.untidy import audit, clients, commands, data, failpoints, joining, repairing, site, variants
from tests.untidy.failpoints import kills_in
from tests.untidy.site import Site

_DRAWN_SHARE = 0.12
_MAX_DRAWN_KILLS = 3
"""A kill with its undo can take four minutes, and a test of the safety stage counts as hung after twenty."""
_MAX_CALLS = 40
_MAX_KILLS_PER_SITE = 10
"""The clients write faster than they consume, so the audit of a site that lives longer runs out of time."""
_SINGLE = data.UNFIT | {("alice", "TASKS")}


@dataclass(frozen=True)
class Plan:
    """A command on a site. ``begin`` makes its reason and returns it, and ``is_reached`` judges its goal."""

    kinds: set[str]
    begin: Callable[[Site], Awaitable[list[str]]]
    is_reached: Callable[[Site], Awaitable[bool]]
    site: dict[str, object] = field(default_factory=lambda: {"nodes": 3, "single": _SINGLE})
    undo: Callable[[Site], Awaitable[commands.Done]] | None = None


def _without_system_account(command: list[str]) -> list[str]:
    position = command.index("--creds")
    return [*command[:position], *command[position + 2 :], "--system-key"]


def _fix(one: Site, codes: str) -> list[str]:
    return commands.fix(one, "--select", codes, "--restart", "--allow-pause", "--service", lab_service(one.root))


def _lacks(codes: str) -> Callable[[Site], Awaitable[bool]]:
    async def is_reached(one: Site) -> bool:
        report = await repairing.diagnose(one, "--select", codes, "--wait", "1m")
        return None not in {node.pid for node in one.lab.nodes} and not report["findings"]

    return is_reached


async def _undo_fix(one: Site) -> commands.Done:
    return await commands.run(commands.fix(one, "undo", "--service", lab_service(one.root)))


async def _restart(one: Site) -> list[str]:
    await audit.expect_losses_in_memory(one)
    program, _, *options = _without_system_account(commands.fix(one, "--service", lab_service(one.root)))
    losses = [f"--yes-destructive={name}" for name in commands.NODES]
    return [program, "restart", *options, *losses, "--allow-pause", "--run", f"touch {one.root}/ran-{{node}}"]


async def _has_restarted(one: Site) -> bool:
    return all(node.pid and (one.root / f"ran-{node.name}").exists() for node in one.lab.nodes)


async def _remove(one: Site) -> list[str]:
    await site.place(one, "node4", ("basic", "NOTES"), ("tight", "KV_data"), ("alice", "TASKS"))
    return commands.remove_node(one, "node4")


async def _has_three_nodes(one: Site) -> bool:
    variants.expect_replicated_consumers(one)
    running = [node.name for node in one.lab.nodes if node.pid]
    return running == list(commands.NODES) and set((await audit.replica_counts(one)).values()) == {1, 3}


async def _join(one: Site) -> list[str]:
    return commands.join(one)


async def _is_joined(one: Site) -> bool:
    return await variants.single_replicas(one) == site.AS_JOINED


async def _edit(one: Site) -> list[str]:
    await one.lab.break_("config-drift", "node2")
    # after an undo the file is the newest, which makes its repair a decision
    (finding,) = (await repairing.diagnose(one, "--select", "CF008"))["findings"]
    return _fix(one, finding["id"])


async def _edit_in_part(one: Site) -> list[str]:
    """Two files of a node need an edit, and one of them cannot be written."""
    await one.lab.break_("config-drift", "node2")
    route = f":{one.lab.node('node3').route_port}"
    edit_nats_config(one.lab, "node2", route, ":1")
    (one.root.parent.parent / "unwritable").write_text("nats.config")
    return _fix(one, "CF008,RT")


async def _reports_failed_edit(one: Site) -> bool:
    """The other edit can stay, if the doctor was killed before its undo."""
    report = await repairing.diagnose(one, "--select", "RT")
    return None not in {node.pid for node in one.lab.nodes} and bool(report["findings"])


async def _scale(one: Site) -> list[str]:
    await audit.expect_losses_in_memory(one)
    return _without_system_account(_fix(one, "JS001"))


async def _is_scaled(one: Site) -> bool:
    return await variants.single_replicas(one) == _SINGLE


async def _replace_identity(one: Site) -> list[str]:
    await one.lab.break_("wizard-per-node", "node2")
    return [*_fix(one, "ID,QU,DL,CF,AC"), "--yes-destructive=node2"]


async def _suspend(one: Site) -> list[str]:
    for name in ("node2", "node3"):
        os.kill(one.lab.node(name).pid, signal.SIGSTOP)
    return _fix(one, "QU")


PLANS = {
    "restart": Plan({"PrepareSystemKey", "RestartNode", "SpreadSystemKey"}, _restart, _has_restarted),
    "remove-node": Plan(
        {"RecordStreams", "MoveData", "StopLeavingNode", "RemovePeer", "CompleteReplicas"}
        | {"RemoveRoutes", "DropRoute", "CompareReplicas"},
        _remove,
        _has_three_nodes,
        site={"nodes": 4},
    ),
    "join": Plan(
        {"SetUpNodes", "StartCluster", "AddReplicas"},
        _join,
        _is_joined,
        site={"nodes": 1},
        undo=lambda one: joining.run_join(one, "--undo"),
    ),
    "edit": Plan({"ApplyRepairs", "RestartForRepair"}, _edit, _lacks("CF008"), undo=_undo_fix),
    "partial edit": Plan({"UndoPartialEdits"}, _edit_in_part, _reports_failed_edit),
    "scaling": Plan(
        {"AddSystemKey", "ApplyRepairs"},
        _scale,
        _is_scaled,
        site={"nodes": 3, "single": _SINGLE | {("alice", "EVENTS"), ("alice", "KV_prices")}},
    ),
    "procedure": Plan({"ApplyRepairs"}, _replace_identity, _lacks("ID,QU"), undo=_undo_fix),
    "suspended": Plan({"ResumeServers"}, _suspend, _lacks("QU")),
}
CASES = [(name, "continued") for name in PLANS] + [(name, "undone") for name, plan in PLANS.items() if plan.undo]


def _kinds_of(base: type) -> set[str]:
    """Return the names of the steps that a command can plan, which excludes the abstract and the private ones."""
    kinds = set()
    for subclass in base.__subclasses__():
        is_base = isabstract(subclass) or subclass.__name__.startswith("_")
        if subclass.__module__.startswith("symphony_doctor") and not is_base:
            kinds.add(subclass.__name__)
        kinds |= _kinds_of(subclass)
    return kinds


@pytest.mark.extended
def test_each_kind_of_step_has_a_plan() -> None:
    for module in pkgutil.walk_packages(symphony_doctor.__path__, "symphony_doctor."):
        if not module.name.endswith("__main__"):
            import_module(module.name)
    assert _kinds_of(ChangeStep) == set().union(*(plan.kinds for plan in PLANS.values()))


async def _follow(one: Site, plan: Plan, command: list[str], sequel: str, log: Path, share: float) -> None:
    """Run a command until no failpoint kills it. After each kill, undo it or type what the next diagnosis offers."""
    typed = command
    kill_limit = len(kills_in(log)) + (_MAX_KILLS_PER_SITE if share == 1 else _MAX_DRAWN_KILLS)
    for _ in range(_MAX_CALLS):
        remaining_share = share if len(kills_in(log)) < kill_limit else 0.0
        killer = [sys.executable, "-P", failpoints.__file__, str(log), draws.seed(), str(remaining_share)]
        done = await commands.run([*killer, *typed[1:]])
        unconfirmed = set(re.findall(r"--yes-destructive[ =]'?([\w.-]*\w)", done.output)) - {"NAME"}
        if done.status > 0 and (options := {f"--yes-destructive={name}" for name in unconfirmed} - set(command)):
            joining.expect_losses(one, unconfirmed, is_undo=False)
            command = [*command, *options]
            typed = [*typed, *options]
        elif done.status != -signal.SIGKILL and typed is command:
            return
        elif done.status != -signal.SIGKILL:
            typed = command
        else:
            if sequel == "undone" and plan.undo is not None:
                await plan.undo(one)
            typed = await _offered(one) if command[1] == "fix" else None
            typed = typed or command
    pytest.fail("the plan does not end")


async def _offered(one: Site) -> list[str] | None:
    """Return the command that the next diagnosis offers for an interrupted `fix`."""
    report = await repairing.diagnose(one)
    for unfinished in report.get("unfinished", ()):
        if unfinished["command"]:
            words = shlex.split(unfinished["command"])
            return [*words[words.index("symphony-doctor") :], "--yes"]
    return None


async def _kill_on_new_site(root: Path, plan: Plan, sequel: str, log: Path, share: float) -> None:
    async with site.running(root / "lab", **plan.site) as one:
        async with clients.busy(one):
            await clients.until_acknowledged(one)
            await _follow(one, plan, await plan.begin(one), sequel, log, share)
            await clients.until_acknowledged(one)
        assert await plan.is_reached(one)
        # with interest retention, a restarted replica can miss an acknowledgement
        one.records["alice", "EVENTS"].may_keep_more = True
        assert await audit.after_change(one) == []


@pytest.mark.cluster
@pytest.mark.parametrize(("name", "sequel"), CASES)
def test_no_failpoint_loses_data(tmp_path: Path, name: str, sequel: str) -> None:
    """One site reaches only some failpoints, so sites follow until one has no new kill."""
    log = tmp_path / "failpoints"
    killed: set[str] = set()
    for attempt in count():
        asyncio.run(_kill_on_new_site(tmp_path / str(attempt), PLANS[name], sequel, log, share=1.0))
        if kills_in(log) == killed:
            break
        killed = kills_in(log)
    assert {re.split("[ :]", point)[0] for point in killed} >= PLANS[name].kinds


@pytest.mark.cluster
@pytest.mark.safety
def test_some_drawn_failpoints_lose_no_data(tmp_path: Path) -> None:
    name, sequel = random.Random(draws.seed()).choice(CASES)  # noqa: S311
    log = tmp_path / "failpoints"
    asyncio.run(_kill_on_new_site(tmp_path / "0", PLANS[name], sequel, log, _DRAWN_SHARE))
    assert kills_in(log)
