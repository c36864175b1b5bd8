"""The work of a check grows with the number of streams, not with its square."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from symphony_doctor.diagnosis.engine.explain import explain
from symphony_doctor.diagnosis.engine.safeguard import safeguard
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.identity import Located, Token
from symphony_doctor.testing import USER, changed, healthy, installed_checks, judge
from symphony_doctor.testing.growth import instructions, two_samples

from . import multiplying
from .account_states import BOTH, connected, sharing
from .judging import with_streams
from .meta_groups import write_stream
from .multiplying import multiplied
from .node_data import holding, known_streams, node_of, single, store, wizard_on_two
from .trees import Tree

FEW = 40


@pytest.fixture(scope="module")
def clusters() -> tuple[Cluster, Cluster]:
    return two_samples(FEW), two_samples(4 * FEW)


@pytest.mark.quick_cases(20)
@pytest.mark.parametrize("check", installed_checks(), ids=lambda check: check.code)
def test_four_times_the_streams_take_four_times_the_work(check: Check, clusters: tuple[Cluster, Cluster]) -> None:
    few, many = clusters

    work, found = instructions(lambda: list(check(few)))
    more, _ = instructions(lambda: list(check(many)))

    assert more < 5 * work
    if check.code in {"JS003", "JS008"}:
        assert len(found) >= FEW


def with_claims(cluster: Cluster, **claims: object) -> Cluster:
    """Change the JWT of the user's account on all nodes."""

    def new(token: object) -> object:
        return replace(token, **claims) if isinstance(token, Token) and token.subject == USER else token

    for node in cluster.nodes:
        evidence: dict[str, tuple[Any, ...]] = {
            "account_claims": node.account_claims.get(),
            "account_files": node.account_files.get(),
        }
        seen = {
            name: Seen(tuple(replace(each, token=new(each.token)) for each in every), "accounts")
            for name, every in evidence.items()
        }
        cluster = changed(cluster, node.name, **seen)
    return cluster


def standalone(folder: Path) -> Tree:
    """Return three nodes of which the first has a stream from its time as a single instance."""
    tree = Tree(folder)
    for name in ("node1", "node2", "node3"):
        shutil.rmtree(store(tree, name), ignore_errors=True)
    write_stream(store(tree, "node1"), USER, "ORDERS", last=100)
    tree.write("node1", f"accounts/{USER}.jwt", tree.user.jwt)
    return tree


def without_meta_group(folder: Path) -> Cluster:
    tree = standalone(folder)
    write_stream(store(tree, "node2"), USER, "ORDERS", last=200)
    for name in ("node1", "node2"):
        for number in range(5):
            (store(tree, name) / USER / "streams" / "ORDERS" / "obs" / f"{name}-{number}").mkdir(parents=True)
    return tree.cluster()


def separate_identities(folder: Path) -> Cluster:
    tree = standalone(folder)
    wizard_on_two(tree)
    write_stream(store(tree, "node2"), USER, "JOBS", last=100)
    return tree.cluster()


def without_leaders(_: Path) -> Cluster:
    return with_streams(healthy(), lambda _, state: replace(state, leader=""))


def renamed(_: Path) -> Cluster:
    cluster = holding(known_streams(healthy(), single("node3")), "node3", "ORDERS")
    config = replace(node_of(cluster, "node3").nats_config.get(), server_name=Located("node1", "nats.config:1:1"))
    return changed(cluster, "node3", nats_config=Seen(config, "nats.config"))


FAULTS: dict[str, tuple[str, Callable[[Path], Cluster]]] = {
    "a single instance with a cluster block": ("DL001", lambda folder: standalone(folder).cluster()),
    "consumers without a meta group": ("DL001", without_meta_group),
    "separate identities": ("ID004", separate_identities),
    "streams without leaders": ("DL002", without_leaders),
    "a renamed server": ("DL003", renamed),
    "invalid signatures": ("AC003", lambda _: with_claims(healthy(), signature_valid=False)),
    "another operator": ("AC003", lambda _: with_claims(healthy(), issuer="O" * 56)),
    "limits of connections": ("AC007", lambda _: with_claims(connected(node1=1, node2=1), max_connections=100)),
    "locked accounts": ("AC007", lambda _: with_claims(healthy(), max_connections=0)),
    "no imports": ("AC011", lambda _: sharing(BOTH, ())),
}


@pytest.mark.quick_cases(3)
@pytest.mark.parametrize("copy", [multiplying.accounts, multiplying.streams], ids=["accounts", "streams"])
@pytest.mark.parametrize("fault", FAULTS)
def test_a_fault_of_all_accounts_or_streams_takes_no_more_work_for_each(
    fault: str, copy: multiplying.Copy, tmp_path: Path
) -> None:
    code, make = FAULTS[fault]
    check = next(each for each in installed_checks() if each.code == code)
    cluster = make(tmp_path)

    def work(times: int) -> int:
        many = multiplied(cluster, copy, times)
        findings = explain([judge(code, many)])
        return instructions(lambda: (list(check(many)), safeguard(findings, many, ())))[0]

    one = work(1)
    few = work(9)
    many = work(17)

    # equal steps in size cost equal steps in work
    assert many - few <= 1.05 * (few - one)


def test_the_first_call_of_a_function_counts_like_the_second() -> None:
    def work() -> int:
        total = 0
        for number in range(100):
            total += number
        return total

    assert instructions(work)[0] == instructions(work)[0] > 100
