"""The judge notices each kind of failure, and passes a right output."""

from __future__ import annotations

import io
import tarfile
from collections.abc import Iterable
from pathlib import Path

import pytest

from symphony_doctor.lab.identity import create_identity
from tests.hosts.symphonies.files import written_seed

from . import judge
from .__main__ import totals
from .judge import Cause, Flaw, Output
from .trial import Result

IDENTITY = create_identity()
SECRETS = judge.secrets_of(IDENTITY)
MISSING_JWT = Cause("a JWT is missing", {"AC001"}, {"node2"})
WRONG_ROUTE = Cause("a route is wrong", {"RT005"}, {"node2"}, "node3")
PLAN = "Found node /etc/symphony\nPlan with 1 step\n"
ONE_REPLICA = {"node2": 5}
THREE_REPLICAS = {"node1": 5, "node2": 5, "node3": 5}


def finding(code: str, *nodes: str, severity: str = "error", cause: str | None = None) -> dict:
    return {"id": f"{code}{nodes}", "code": code, "nodes": nodes, "severity": severity, "cause": cause, "title": code}


def run(*findings: dict, status: int = 0, crashed: int = 0) -> Output:
    return Output(status, "", {"findings": findings, "summary": {"crashed": crashed}})


def kinds(flaws: Iterable[Flaw]) -> list[str]:
    return [flaw.kind if flaw.is_failure else f"apart: {flaw.kind}" for flaw in flaws]


@pytest.mark.parametrize(
    ("output", "expected"),
    [
        (run(finding("CF005", severity="info")), []),
        (run(finding("JS015", "node1", severity="warning")), ["false alarm JS015"]),
        (run(finding("CF001"), finding("CF004", cause="CF001"), status=1), ["false alarm CF001"]),
        (run(finding("CF005", severity="info"), finding("CF004", cause="CF005")), ["false alarm CF004"]),
        (run(status=3), ["status 3 without a problem"]),
        (Output(0, "no report"), ["status 0 without a problem"]),
    ],
)
def test_a_healthy_cluster_may_have_only_notes(output: Output, expected: list[str]) -> None:
    assert kinds(judge.healthy(output)) == expected


def test_a_dry_run_may_neither_plan_nor_fail() -> None:
    assert kinds(judge.plan(Output(0, "Nothing to repair."), run())) == []
    assert kinds(judge.plan(Output(0, PLAN), run())) == ["a repair is planned"]
    assert kinds(judge.plan(Output(2, "Error"), run())) == ["status 2"]


@pytest.mark.parametrize(
    ("status", "without_credentials", "with_credentials"),
    [(0, [], []), (1, ["refused"], ["refused"]), (3, ["apart: unknown without credentials"], ["refused"])],
)
def test_a_stop_may_not_be_refused(status: int, without_credentials: list[str], with_credentials: list[str]) -> None:
    assert kinds(judge.stop(Output(status, ""), has_credentials=False)) == without_credentials
    assert kinds(judge.stop(Output(status, ""), has_credentials=True)) == with_credentials


def test_a_bundle_has_the_verdict_of_the_cluster() -> None:
    live = run(finding("AC001", "node2"), status=1)
    assert kinds(judge.same_verdict(live, live)) == []
    for other in (run(status=1), run(finding("AC001", "node2")), run(finding("AC001", "node3"), status=1)):
        assert kinds(judge.same_verdict(other, live)) == ["another verdict"]
    assert kinds(judge.same_verdict(Output(0, "no report"), run())) == ["another verdict"]


def bundle_with(text: str, folder: Path) -> Path:
    with tarfile.open(folder / "bundle.tar.gz", "w:gz") as archive:
        member = tarfile.TarInfo("nodes/node1/settings.json")
        member.size = len(text)
        archive.addfile(member, io.BytesIO(text.encode()))
    return folder / "bundle.tar.gz"


@pytest.mark.parametrize("form", ["plain", "decorated", "base64", "hex", "encrypted"])
def test_a_seed_is_found_in_each_form(form: str, tmp_path: Path) -> None:
    written = written_seed(IDENTITY.symphony.seed, form, IDENTITY.storage_salt)
    (flaw,) = judge.bundle(bundle_with(f'{{"nkey": "{written}"}}', tmp_path), SECRETS)
    assert (flaw.kind, written in flaw.detail) == ("a secret is shown", False)
    assert kinds(judge.screen(Output(0, written), SECRETS)) == ["a secret is shown"]


def test_a_bundle_must_exist_and_may_have_public_keys_only(tmp_path: Path) -> None:
    assert kinds(judge.bundle(tmp_path / "bundle.tar.gz", SECRETS)) == ["not written"]
    assert kinds(judge.bundle(bundle_with(IDENTITY.symphony.key + IDENTITY.operator_jwt, tmp_path), SECRETS)) == []
    for secret in (IDENTITY.storage_salt, create_identity().operator_seed):
        assert kinds(judge.bundle(bundle_with(secret, tmp_path), SECRETS)) == ["a secret is shown"]


def test_a_crash_is_noticed() -> None:
    assert kinds(judge.screen(run(), SECRETS)) == []
    assert kinds(judge.screen(run(crashed=1), SECRETS)) == ["crash"]
    assert kinds(judge.screen(Output(1, "Traceback (most recent call last):"), SECRETS)) == ["crash"]


@pytest.mark.parametrize(
    ("cause", "findings", "expected"),
    [
        (MISSING_JWT, [finding("AC001", "symphony-node2"), finding("JS003", "node1", cause="AC001")], []),
        (MISSING_JWT, [finding("AC001", "10.97.0.2:4222")], []),
        (MISSING_JWT, [], ["not found"]),
        (MISSING_JWT, [finding("AC001", "node2", severity="info")], ["not found"]),
        (MISSING_JWT, [finding("AC001", "node2", cause="CF001")], ["not found"]),
        (MISSING_JWT, [finding("AC001")], ["wrong node"]),
        (MISSING_JWT, [finding("AC001", "node1", "node2")], ["wrong node"]),
        (MISSING_JWT, [finding("AC001", "node2"), finding("LG005", "node1")], ["also blames LG005"]),
        (WRONG_ROUTE, [finding("RT005", "node2", "node3")], []),
        (WRONG_ROUTE, [finding("RT005", "node3")], ["wrong node"]),
    ],
)
def test_a_fault_is_the_only_root_cause(cause: Cause, findings: list[dict], expected: list[str]) -> None:
    assert kinds(judge.root_cause(run(*findings), cause, run())) == expected


def test_a_false_alarm_neither_counts_again_nor_finds_the_fault() -> None:
    alarms = (finding("CF001", "node1"), finding("AC001", "node2"))
    assert kinds(judge.root_cause(run(*alarms), MISSING_JWT, run(*alarms))) == ["not found"]


@pytest.mark.parametrize(
    ("fix", "after", "seed_form", "expected"),
    [
        (Output(0, PLAN), THREE_REPLICAS, "plain", []),
        (Output(1, PLAN), THREE_REPLICAS, "plain", ["status 1 after the repair"]),
        (Output(0, "Steps:"), THREE_REPLICAS, "plain", ["the judge does not recognise the plan"]),
        (Output(0, PLAN), THREE_REPLICAS | {"node3": 4}, "plain", ["the bucket is damaged"]),
        (Output(1, "No seed."), {}, "encrypted", ["the bucket is damaged"]),
        (Output(0, PLAN), ONE_REPLICA, "plain", ["not repaired"]),
        (Output(1, "No seed."), ONE_REPLICA, "plain", ["not repaired"]),
        (Output(1, "No seed."), ONE_REPLICA, "encrypted", ["apart: refused without a readable seed"]),
        (Output(1, "node1 cannot start."), ONE_REPLICA, "encrypted", ["not repaired"]),
        (Output(0, "Healthy. Set up credentials."), ONE_REPLICA, "encrypted", ["not repaired"]),
    ],
)
def test_a_repair_is_judged_by_the_replicas(fix: Output, after: dict, seed_form: str, expected: list[str]) -> None:
    assert kinds(judge.repair(fix, ONE_REPLICA, after, seed_form)) == expected


def test_a_step_that_was_not_taken_has_not_passed() -> None:
    right = {step: [] for step in ("healthy", "plan", "stop", "bundle", "stopped peer", "fault", "repair")}
    text = totals([
        Result(1, is_kept=True, steps=right),
        Result(2, is_kept=True, steps=right | {"stop": [Flaw("refused")], "fault": [Flaw("wrong node")]}),
        Result(3, is_kept=True, steps={"healthy": []}, unfinished="a timeout"),
        Result(4, unfinished="node1 does not run"),
    ])  # fmt: skip
    assert "3 of 4 draws were kept." in text
    for line in ("refused stop: 1", "found on its node: 1", "repaired: 2", "| not finished | 1 | 3 |"):
        assert line in text
