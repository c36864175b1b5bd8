"""Every remedy that restarts a node, crossed with every state that forbids it.

The remedies are those that the tests of the checks produce.
"""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.api import (
    CopyConfiguration,
    Edit,
    Finding,
    Operation,
    Remedy,
    Risk,
    Severity,
    Start,
    Subject,
    check,
)
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.diagnosis.engine.run import run
from symphony_doctor.testing import healthy, installed_checks
from tests.support.broken_clusters import NOT_A_MEMBER, broken_clusters, stops_in_words
from tests.unit import forbidding

NODES = {node.name for node in healthy().nodes}
COMING_BACK = {forbidding.broken_configuration, forbidding.chain_without_intermediate, forbidding.expired_certificate}


@pytest.fixture(scope="module")
def remedies(tmp_path_factory) -> list:
    checks = {each.code: each for each in installed_checks()}
    found = {}
    for (code, _), cluster in broken_clusters(tmp_path_factory).items():
        for finding in run([checks[code]], cluster)[0].findings:
            for remedy in finding.remedies:
                if {each.node for each in remedy.commands if each.operation and each.node} <= NODES:
                    found[code, tuple(type(each) for each in remedy.commands)] = (checks[code], remedy)
    return list(found.values())


def printed(original, remedy: Remedy, cluster) -> Remedy:
    @check("XX001", name="x", severity=Severity.ERROR, needs=(), repairs_start=original.repairs_start)
    def found(_):
        """Recommend the remedy."""
        steps = tuple(replace(each, discards=None) for each in remedy.commands)
        yield Finding("It", "", Subject("cluster", "c"), (), (), (replace(remedy, commands=steps),))

    return diagnose([found], cluster).findings[0].finding.remedies[0]


def ends(remedy: Remedy, operation: Operation) -> set[str]:
    return {each.node for each in remedy.commands if each.operation is operation}


@pytest.mark.parametrize("state", forbidding.STATES, ids=lambda each: each.__name__)
def test_no_restart_is_printed_that_the_gate_forbids(state, remedies: list) -> None:
    crossed = set()
    for original, remedy in remedies:
        for node in ends(remedy, Operation.RESTART):
            shown = printed(original, remedy, state(node))
            starts_another = state is forbidding.another_node_is_down and ends(remedy, Operation.START)
            if starts_another or (original.repairs_start and state in COMING_BACK):
                # its own steps remove the objection, and the gate is asked again after them
                assert f"symphony-doctor ok-to-stop {node}" in shown.lines or not shown.lines, original.code
            else:
                assert node not in ends(shown, Operation.RESTART), (original.code, shown.lines)
                assert "Do not " in shown.text, (original.code, shown.text)
            crossed.add(original.code)
    assert len(crossed) > 30
    assert {"CF008", "CF011", "AC006", "ID003", "RT007", "JS002"} <= crossed


@pytest.mark.parametrize("state", forbidding.STATES, ids=lambda each: each.__name__)
def test_no_procedure_stops_a_node_that_the_gate_forbids(state, remedies: list) -> None:
    crossed = set()
    for original, remedy in remedies:
        stopped = ends(remedy, Operation.STOP)
        for node in stopped:
            shown = printed(original, remedy, state(node))
            is_edited = any(
                isinstance(each, Edit | CopyConfiguration) and each.node == node for each in remedy.commands
            )
            if state is forbidding.only_copy_in_memory:
                assert not shown.lines or (shown.risk is Risk.DESTRUCTIVE and "memory stream ONLY" in shown.text)
            elif (state in COMING_BACK and not is_edited) or (
                len(stopped) == 1
                and state in {forbidding.another_node_is_down, forbidding.still_loading}
                and not ends(remedy, Operation.START) - stopped
            ):
                assert shown.lines == (), (original.code, shown.title)
            crossed.add(original.code)
    assert {"ID001", "DL001", "DL004", "JS016"} <= crossed


def test_every_restart_that_is_allowed_follows_the_question(remedies: list) -> None:
    for original, remedy in remedies:
        commands = printed(original, remedy, healthy()).commands
        for at, command in enumerate(commands):
            if command.operation is Operation.RESTART:
                assert commands[at - 1].arguments == ("symphony-doctor", "ok-to-stop", command.node), original.code


def test_every_stop_in_words_is_declared_and_obeys_the_gate(tmp_path_factory) -> None:
    checks = {each.code: each for each in installed_checks()}
    undeclared = set()
    crossed = set()
    for (code, _), cluster in broken_clusters(tmp_path_factory).items():
        findings = run([checks[code]], cluster)[0].findings if code not in NOT_A_MEMBER else ()
        for remedy in filter(stops_in_words, (remedy for finding in findings for remedy in finding.remedies)):
            if not remedy.restarts_by_hand:
                undeclared.add(f"{code} {remedy.title}")
            for node in NODES.intersection(remedy.restarts_by_hand):
                for state in forbidding.STATES.keys() - (COMING_BACK if checks[code].repairs_start else set()):
                    shown = printed(checks[code], remedy, state(node))
                    assert ("Do not restart" in shown.text, shown.lines) == (True, ()), (code, shown.text)
                assert "ok-to-stop" in printed(checks[code], remedy, healthy()).text
                crossed.add(code)
    assert sorted(undeclared) == []
    assert {"SV001", "SY006", "JS040"} <= crossed


def test_no_start_is_printed_on_the_store_of_another_node() -> None:
    start = Remedy("Start node2", (Start(node="node2"),))
    shown = printed(installed_checks()[0], start, forbidding.shared_store("node2"))
    assert (shown.preconditions[0].startswith("Do not start node2 yet"), shown.lines) == (True, ())
    assert printed(installed_checks()[0], start, healthy()).lines
