"""Less evidence gives a weaker statement, never a different one. See docs/development/testing.md.

The responses to the Symphony account, and a meta log that was not read, are derived from the reports of the servers.
The other bundles of a fault in hosts/ and lab/ are real partial views.
"""

from __future__ import annotations

from collections.abc import Iterable

import pytest
from msgspec.structs import replace

from symphony_doctor.model.finding import Severity
from symphony_doctor.model.steps import Edit, Move
from symphony_doctor.sources.bundle import read_bundle
from symphony_doctor.sources.observation import Snapshot
from tests.support.recordings import FULLEST, Recording, recording, recordings

from .contradictions import Diagnosis, contradictions
from .partial_views import views

UNDECIDABLE = {
    # only the server shows that it does not run the replica, so the same copy is repaired in another way
    ("absent-replica", ("symphony-seed-ssh", "meta-log-ssh")): {"JS002"},
    # the files are missing; the full view knows that the stream is new, and reports it from a later sample
    ("single-copy-without-files", ("seed", "offline")): {"JS002"},
    # without the peers of the meta group, a server of another identity looks like one of another cluster
    ("id007_fault_the_wizard_ran_on_a_node_whose_files_are_not_read", "as recorded, no store"): {"RT009", "QU003"},
    # the server lists no JWTs; only its own host shows that it cannot write them
    ("ac010_fault_directory_of_root", "as recorded, only"): {"AC001"},
    # the signs of a deletion are part of the evidence of the store
    ("ac012_fault_a_node_misses_the_deletion", "seed, no store"): {"AC001"},
    # an election is in progress; a live run would take a second sample
    ("ac008_fault_restored_account", "seed"): {"JS004"},
    # the log has the refusal; only the server shows that the file is again the one that it has loaded
    ("cf011_fault_refused_reload", ("seed", "offline")): {"CF011"},
    # only the server shows that it still has the right name, and needs no restart
    ("cf014_fault_a_changed_setting-cluster.name-change0-False", "offline"): {"RT001"},
    # the last errors are seconds old; only the servers show that the routes are back
    ("lg004_fault_cluster_name", "offline"): {"LG004"},
    # only the server and its log show that it has not given up a file; one that has needs the restart
    ("js037_fault_on_a_running_and_on_a_stopped_node", ("offline", "as recorded, no logs")): {"JS037"},
    # only the routes of the servers show that the host which the operator calls "third" is node3
    ("dead-host-under-another-name", "seed"): {"JS003"},
    # the logs have the deletions; only the stores or the servers show that the streams were restored since
    ("dl001_fault_a_reload_has_switched_jetstream_off", "seed, no store"): {"DL006"},
    # only the other nodes and the stores show that no node has the meta group any more
    ("dl001_fault_a_reload_has_switched_jetstream_off", ("offline, only", "seed, no store")): {"CF002", "AC006"},
    # only the account JWTs show that the servers do not trust the owners of the streams
    ("id009_fault_all_servers_have_started_with_files_that_were_corrected_since-newest", "as recorded, no accounts"): {
        "DL001"
    },
    # a peer that is in the routes and does not respond is down, unless the other nodes no longer list it
    ("rt005_fault_route_to_a_removed_node", "seed, only 2"): {"QU002", "RT003", "JS003"},
}
"""By recording and start of the view's name, the checks that have the evidence of a fault for which they are right."""


def snapshot(recorded: Recording, name: str) -> Snapshot:
    return read_bundle(recorded.bundle(name)).snapshot


def full_views() -> Iterable[tuple[Recording, str]]:
    for each in recordings():
        fullest = FULLEST.get(each.folder.parent.name)
        yield from ((each, name) for name in each.record["bundles"] if fullest in {name, None})


def assert_weaker(recorded: Recording, full: Snapshot, partial: Iterable[tuple[str, Snapshot]]) -> None:
    expected = Diagnosis.of(full)
    found = [
        f"{name}: {each.code} {difference}: {each.finding.title}"
        for name, view in partial
        for each, difference in contradictions(Diagnosis.of(view), expected)
        if not any(
            folder == recorded.folder.name and name.startswith(start) and each.code in codes
            for (folder, start), codes in UNDECIDABLE.items()
        )
    ]
    assert not found, "\n".join(found)


@pytest.mark.quick_cases(3)
@pytest.mark.parametrize("recorded", [each for group in FULLEST for each in recordings(group)], ids=str)
def test_real_and_usual_views(recorded: Recording) -> None:
    snapshots = {name: snapshot(recorded, name) for name in recorded.record["bundles"]}
    full = snapshots.pop(FULLEST[recorded.folder.parent.name])
    usual = views(full, only_usual=True) if recorded.folder.parent.name == "hosts" else ()
    assert_weaker(recorded, full, [*snapshots.items(), *usual])


@pytest.mark.parametrize(
    ("folder", "bundle", "code"),
    [
        ("hosts/ghost-peer", "system-account-ssh", "JS007"),
        ("checks/js007_fault_goes_with_the_command_that_is_given", "JS007-found", "JS007"),
        ("checks/dl007_fault_a_node_runs_alone", "DL007-found", "DL007"),
        ("lab/stalled-mirror", "both", "JS008"),
    ],
)
def test_the_disks_show_the_same_root_cause_without_the_system_account(folder: str, bundle: str, code: str) -> None:
    with_seed = dict(views(snapshot(recording(folder), bundle), only_usual=True))["seed"]
    findings = Diagnosis.of(with_seed).findings
    assert [each.code for each in findings if each.cause is None and each.severity > Severity.INFO] == [code]


def test_the_comparison_finds_each_difference() -> None:
    """The report of one fault is no weaker form of that of another."""
    missing, other, healthy = (
        Diagnosis.of(snapshot(recording(name), FULLEST["hosts"]))
        for name in ("hosts/missing-jwt", "hosts/ghost-peer", "healthy/hosts")
    )
    assert {words.split()[0] for _, words in contradictions(missing, other)} == {"advises", "blames"}
    assert "is a false alarm" in {words for _, words in contradictions(missing, healthy)}
    first = missing.findings[0]
    claim = replace(first, finding=replace(first.finding, detail="No node has it."))
    partial = Diagnosis((claim,), missing.marks, missing.down, frozenset({"node3"}))
    assert [words for _, words in contradictions(partial, missing)] == ['claims "no node"']


@pytest.mark.parametrize("view", ["offline", "seed, no accounts", "seed, no store"])
def test_no_remedy_changes_the_only_node_with_the_right_identity(view: str) -> None:
    full = snapshot(recording("checks/id008_fault_one_node_has_the_right_files"), "ID008-found")
    for evidence in (full, dict(views(full))[view]):
        remedies = [remedy for each in Diagnosis.of(evidence).findings for remedy in each.finding.remedies]
        edited = {step.node for remedy in remedies for step in remedy.procedure if isinstance(step, Edit | Move)}
        assert remedies
        assert "node3" not in edited


@pytest.mark.thorough
@pytest.mark.parametrize(("recorded", "name"), [*full_views()], ids=str)
def test_all_views(recorded: Recording, name: str) -> None:
    full = snapshot(recorded, name)
    assert_weaker(recorded, full, views(full))
