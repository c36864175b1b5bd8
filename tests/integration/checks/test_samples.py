"""Two samples of a real cluster: leaders that stay, leaders that move, and what a bundle keeps of it."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Cluster, Finding, Kind, Subject, check
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.leadership import move_leaders
from symphony_doctor.model.check import Check
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.report import Report
from symphony_doctor.sources.bundle import read_bundle
from symphony_doctor.sources.collect import collect, server_address
from symphony_doctor.sources.nats.credentials import creds_file
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.observation import Observation, Sample, ServerAnswers, Snapshot
from symphony_doctor.sources.request import Request
from symphony_doctor.testing import installed_checks, judge
from symphony_doctor.workflows.bundle import BundleOptions, make_bundle
from symphony_doctor.workflows.diagnose import diagnose_with_snapshot, new_secrets
from symphony_doctor.workflows.gather import cluster_of, gather
from tests.support.diagnosing import Doctor

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    """A healthy cluster of three."""
    made = asyncio.run(Lab.create(tmp_path_factory.mktemp("samples") / "lab"))
    yield made
    asyncio.run(made.stop())


async def take_snapshot(lab: Lab) -> Snapshot:
    request = Request(servers=tuple(map(server_address, lab.urls())), credentials=creds_file(lab.system_credentials))
    return await gather(request, new_secrets())


def after(earlier: Snapshot, now: Snapshot) -> Snapshot:
    answers = tuple(each for each in earlier.observations if isinstance(each, ServerAnswers))
    return replace(now, earlier=Sample(earlier.observed_at, answers))


def test_js012_absent_on_a_cluster_at_rest(lab: Lab, tmp_path: Path) -> None:
    """All leaders stay; a bundle keeps both samples, and what follows from them."""
    doctor = Doctor(lab)
    status, report = doctor.run("both", "--samples", "2", "--interval", "500ms")
    assert (status, report["findings"]) == (0, [])
    assert next(each for each in report["checks"] if each["code"] == "JS012")["status"] == "passed"
    _, once = doctor.run("both")
    assert next(each for each in once["checks"] if each["code"] == "JS012")["reason"].startswith(
        "only one sample was taken"
    )


def watcher(samples: list[Cluster], *, lasts: bool, needs: Kind = Kind.JETSTREAM) -> Check:
    """Return a check that records its samples. It has a finding in the first one, and in all if that ``lasts``."""

    @check("XY001", name="watcher", severity=Severity.ERROR, needs=(needs,), must_last=True)
    def watch(cluster: Cluster) -> Iterator[Finding]:
        """Something looks wrong."""
        samples.append(cluster)
        if lasts or not isinstance(cluster.earlier, Seen):
            yield Finding("Something looks wrong", "", Subject("cluster", "all"), (), (), ())

    return watch


def diagnose(lab: Lab, *checks: Check, samples: int = 1, is_gentle: bool = False) -> tuple[Report, Cluster]:
    nodes = tuple(NodeDirectory(node.directory, f"given-{node.name}") for node in lab.nodes)
    request = Request(
        nodes,
        credentials=creds_file(lab.system_credentials),
        seconds=60,
        samples=samples,
        interval=0.1,
        is_gentle=is_gentle,
    )
    return asyncio.run(diagnose_with_snapshot(request, checks, new_secrets()))


def test_nothing_wrong_takes_one_sample(lab: Lab) -> None:
    _, cluster = diagnose(lab, *installed_checks())
    assert not isinstance(cluster.earlier, Seen)


@pytest.mark.parametrize("lasts", [True, False])
def test_a_finding_takes_a_second_sample_of_the_servers_alone(lab: Lab, *, lasts: bool) -> None:
    samples: list[Cluster] = []
    report, _ = diagnose(lab, watcher(samples, lasts=lasts), is_gentle=lasts)
    assert (len(report.findings), report.is_healthy) == (int(lasts), not lasts)
    first, second = (each.nodes[0] for each in samples[:2])
    assert second.jetstream.get() is not first.jetstream.get()
    assert second.store.get() is first.store.get()


def test_a_finding_about_stores_reads_them_again(lab: Lab) -> None:
    samples: list[Cluster] = []
    diagnose(lab, watcher(samples, lasts=False, needs=Kind.STORE))
    first, second = (each.nodes[0] for each in samples)
    assert second.store.get() is not first.store.get()


def test_samples_that_were_asked_for_have_the_same_names_and_need_no_third(lab: Lab) -> None:
    samples: list[Cluster] = []
    report, cluster = diagnose(lab, watcher(samples, lasts=True), samples=2)
    assert (len(report.findings), len(samples)) == (1, 2)
    earlier = cluster.earlier.get()
    assert [node.name for node in earlier.nodes] == [node.name for node in cluster.nodes]
    assert [each.name for each in earlier.accounts] == [each.name for each in cluster.accounts]


def test_a_bundle_has_no_server_twice_that_restarted_while_it_was_collected(
    lab: Lab, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first attempt also has the response of the server's former process."""
    attempts = count()

    async def with_restart(*arguments: Any) -> list[Observation]:
        seen = await collect(*arguments)
        answers = next(each for each in seen if isinstance(each, ServerAnswers))
        former = Seen(replace(answers.server.get(), server_id="N" + "A" * 55), "VARZ")
        return seen if next(attempts) else [*seen, ServerAnswers("", server=former)]

    monkeypatch.setattr("symphony_doctor.workflows.gather.collect", with_restart)
    request = Request(
        servers=tuple(map(server_address, lab.urls())), credentials=creds_file(lab.system_credentials), seconds=60
    )
    written = asyncio.run(make_bundle(request, tmp_path / "bundle.tar.gz", BundleOptions(limit=50_000_000)))
    assert written.manifest.nodes == ("node1", "node2", "node3")
    assert sum("VARZ" in each.name for each in written.manifest.files) == len(lab.nodes)
    assert not judge("RT004", cluster_of(read_bundle(written.path).snapshot)).findings


@pytest.mark.extended
def test_js012_fault_leaders_move(lab: Lab) -> None:
    """Every leader moves to one node between two samples."""

    async def two_samples() -> tuple[str, Snapshot]:
        before = await take_snapshot(lab)
        (leader,) = {
            each.jetstream.value.meta.leader
            for each in before.observations
            if isinstance(each, ServerAnswers) and isinstance(each.jetstream, Seen) and each.jetstream.value.meta
        }
        other = next(node.name for node in lab.nodes if node.name != leader)
        await move_leaders(lab, other)
        return other, after(before, await take_snapshot(lab))

    name, snapshot = asyncio.run(two_samples())
    (finding,) = judge("JS012", cluster_of(snapshot)).findings
    assert "JSZ, meta_cluster" in {each.where for each in finding.evidence}
    assert {each.actual for each in finding.evidence} == {f"led by {name}"}
    assert finding.severity is None or finding.severity is Severity.INFO


@pytest.mark.parametrize("returns", [True, False])
def test_a_node_that_is_down_is_an_error_only_if_it_stays_down(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, returns: bool
) -> None:
    samples = count()

    async def scenario() -> Report:
        async with Lab.running(tmp_path / "lab") as own:

            async def gather_then_start(*arguments: Any) -> Snapshot:
                seen = await gather(*arguments)
                if next(samples) == 0 and returns:
                    await own.start_node("node3")
                    await own.wait_healthy()
                return seen

            await own.break_("dead-node", "node3")
            monkeypatch.setattr("symphony_doctor.workflows.second_sample.gather", gather_then_start)
            request = Request(tuple(NodeDirectory(node.directory) for node in own.nodes), seconds=60)
            return (await diagnose_with_snapshot(request, installed_checks(), new_secrets(), confirms=True))[0]

    report = asyncio.run(scenario())
    found = [
        (each.code, each.severity) for each in report.roots if each.code == "QU002" or each.severity > Severity.INFO
    ]
    assert found == [("QU002", Severity.INFO if returns else Severity.ERROR)]
    assert next(samples) >= (3 if returns else 2)
