"""The remedy for a faulty copy never lets a faulty copy be the source."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.api import (
    Affected,
    BlockDamage,
    Cluster,
    DamageKind,
    Missing,
    MoveAside,
    Reason,
    Remedy,
    Risk,
    Seen,
    StoredCopies,
    StoredCopy,
)
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.diagnosis.engine.providers import BUILT_IN_ORIGIN
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.request import Request, Verification
from symphony_doctor.testing import changed, healthy, installed_checks, judge
from symphony_doctor.testing.parts import log
from symphony_doctor.workflows.fix.offers import with_fix_commands

from .node_data import down

STREAM = next(each for each in healthy().streams if each.name == "KV_symphony_roles")
LEADER = STREAM.leaders[0]
FOLLOWER, THIRD = (each.name for each in healthy().nodes if each.name != LEADER)

INTACT = StoredCopy(STREAM.account, STREAM.name, compared=2)
DAMAGED = replace(INTACT, damage=(BlockDamage(1, 0, DamageKind.RECORD),))
CONTESTED = replace(INTACT, affected=Affected(1, 7, 7, ("admin",), 1), is_contested=True)


def with_copies(copies: dict[str, StoredCopy], *, is_requested: bool = True) -> Cluster:
    cluster = healthy()
    for node in cluster.nodes:
        stored = StoredCopies((copies.get(node.name, INTACT),), is_requested)
        cluster = changed(cluster, node.name, stored_copies=Seen(stored, "/store"))
    return cluster


def remedies(code: str, copies: dict[str, StoredCopy]) -> dict[str, Remedy]:
    return {each.nodes[0]: each.remedies[0] for each in judge(code, with_copies(copies)).findings}


def moving(remedy: Remedy) -> set[str | None]:
    return {each.node for each in remedy.procedure or remedy.commands if isinstance(each, MoveAside)}


def test_one_damaged_copy_is_moved_aside_also_on_the_leader() -> None:
    for name in (LEADER, FOLLOWER):
        assert moving(remedies("JS025", {name: DAMAGED})[name]) == {name}


def test_of_two_damaged_copies_none_is_rebuilt_before_the_intact_one_leads() -> None:
    found = remedies("JS025", {LEADER: DAMAGED, FOLLOWER: DAMAGED})
    assert {(each.action, dict(each.parameters)["leader"]) for each in found.values()} == {
        ("stream.move-leader", THIRD)
    }


def test_without_an_intact_copy_nothing_is_moved() -> None:
    found = remedies("JS025", dict.fromkeys((LEADER, FOLLOWER, THIRD), DAMAGED))
    assert [("no intact copy" in each.title, each.commands) for each in found.values()] == [(True, ())] * 3


def test_a_copy_with_writes_of_its_own_needs_a_confirmation() -> None:
    assert remedies("JS026", {FOLLOWER: CONTESTED})[FOLLOWER].risk is Risk.DESTRUCTIVE


def test_a_copy_that_was_not_read_does_not_decide_between_two_others() -> None:
    unread = replace(INTACT, unverified=Missing.of(Reason.ENCRYPTED))
    found = remedies("JS026", {LEADER: CONTESTED, FOLLOWER: CONTESTED, THIRD: unread})
    assert [each.commands for each in found.values()] == [(), ()]


def test_a_diagnosis_reports_other_content_while_the_numbers_agree() -> None:
    assert judge("JS026", with_copies({FOLLOWER: CONTESTED}, is_requested=False)).result.status is CheckStatus.FAILED


def test_a_copy_that_could_not_be_read_is_no_health() -> None:
    result = judge(
        "JS025", with_copies({THIRD: replace(INTACT, unverified=Missing.of(Reason.PERMISSION_DENIED))})
    ).result
    assert (result.status, result.unproven) == (CheckStatus.SKIPPED, True)


def test_the_offered_command_verifies_only_the_faulty_stream_again() -> None:
    cluster = with_copies({FOLLOWER: DAMAGED})
    cluster = replace(cluster, nodes=tuple(replace(each, directory=f"/{each.name}") for each in cluster.nodes))
    services = {f"/{each.name}": "systemctl {action} symphony" for each in cluster.nodes}
    request = Request(tuple(NodeDirectory(Path(each)) for each in services), verification=Verification())
    checks = [replace(each, origin=BUILT_IN_ORIGIN) for each in installed_checks() if each.code == "JS025"]
    (found,) = with_fix_commands(diagnose(checks, cluster), cluster, request, ("--ssh",), services).findings
    expected = "symphony-doctor fix --select JS025 --restart --verify KV_symphony_roles --ssh"
    assert found.finding.remedies[0].fix_command == expected


@pytest.mark.parametrize(("was_shut_down", "roots"), [(False, {"JS025"}), (True, {"JS025", "QU002"})])
def test_damage_is_the_cause_of_a_crash_but_not_of_a_shutdown(*, was_shut_down: bool, roots: set[str]) -> None:
    cluster = down(with_copies({FOLLOWER: DAMAGED}, is_requested=False), FOLLOWER)
    cluster = changed(cluster, FOLLOWER, log=Seen((log(FOLLOWER, stopped=was_shut_down),), "nats.log"))
    checks = [check for check in installed_checks() if check.code in {"JS025", "QU002"}]
    assert {each.code for each in diagnose(checks, cluster).findings if each.cause is None} == roots
