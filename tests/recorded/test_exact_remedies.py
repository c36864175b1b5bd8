"""What a remedy spells out about a file or a JWT, `fix` can plan. A partial view blames no innocent node."""

from __future__ import annotations

import re

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.repairs.actions.accounts import push
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.model.action import Refusal
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.container_files import SAME_IN_CHART
from symphony_doctor.model.evidence import NOT_ASKED, Seen
from symphony_doctor.model.finding import Remedy
from symphony_doctor.model.steps import Doctor, Edit, Nats, Stop
from symphony_doctor.sources.bundle import read_bundle
from symphony_doctor.testing import changed, installed_checks, judge
from symphony_doctor.workflows.fix.steps import all_actions
from symphony_doctor.workflows.gather import cluster_of
from tests.support.recordings import Recording, recording, recordings

ACTIONS = all_actions((), print)
VIEWS = [
    (each, name)
    for each in (*recordings("lab"), *recordings("hosts"), *recordings("checks"))
    for name in each.record["bundles"]
    if name == "both" or name.endswith("seed-ssh") or "_fault" in str(each)
]
BY_HAND = (
    # the value is a decision, or unknown
    "with JetStream limits", "with a higher limit", "raise max_",
    "a name in the certificate", "a directory of this cluster alone", "different tags", "that expires later",
    "with a later expiry", "add a route to node", "the address of each other node", "address that users open",
    "an address at which clients reach", "as in a backup", "the key that encrypted", "Restore the cluster block",
    # no node has the former content
    "from an earlier version", "Add a jetstream block", "Undo the last edit",
    # a part of the identity is never copied alone
    "from a node with a valid copy",
    # the rebuild of the node, which is the next remedy, derives the value
    "as on the other nodes",
    # `fix` completes a deletion that a resolver shows; the other decisions on such an account are manual
    "If: the account is still needed",
)  # fmt: skip


def seen(fault: str, view: str) -> Cluster:
    return cluster_of(read_bundle(recording(f"hosts/{fault}").bundle(view)).snapshot)


def changes_file_or_jwt(remedy: Remedy) -> bool:
    steps = remedy.procedure
    files = (file for each in steps if isinstance(each, Edit) for file in each.files)
    words = (word for each in steps if isinstance(each, Nats) and each.changes for word in each.words)
    if SAME_IN_CHART in remedy.notes:
        return False  # `fix` changes no ConfigMap or Secret
    is_procedure = any(isinstance(each, Stop) for each in steps)
    return not is_procedure and any(re.search(r"\.config$|\.CLAIMS\.|\.ACCOUNT\.PURGE", it) for it in (*files, *words))


@pytest.mark.quick_cases(20)
@pytest.mark.parametrize(("recorded", "name"), VIEWS, ids=str)
def test_an_exact_edit_or_jwt_request_can_be_planned(recorded: Recording, name: str) -> None:
    cluster = cluster_of(read_bundle(recorded.bundle(name)).snapshot)
    is_read = all(each.directory for each in cluster.nodes) and any(each.is_up for each in cluster.nodes)
    remedies = (each for found in diagnose(installed_checks(), cluster).roots for each in found.finding.remedies)
    for remedy in filter(changes_file_or_jwt, remedies):
        if remedy.action is None:
            assert not any(each.change.operation for each in remedy.procedure if isinstance(each, Edit) and each.change)
            assert not is_read or any(each in remedy.text for each in BY_HAND), remedy.text
        elif is_read:
            steps = ACTIONS[remedy.action].plan(dict(remedy.parameters), cluster)
            assert not isinstance(steps, Refusal), steps.reason


@pytest.mark.parametrize("view", recording("hosts/duplicate-server-name").record["bundles"])
def test_of_two_servers_with_one_name_the_renamed_one_is_edited(view: str) -> None:
    cluster = seen("duplicate-server-name", view)
    (finding,) = judge("RT004", cluster).findings
    parameters = dict(finding.remedies[0].parameters)
    node = cluster.node(parameters["nodes"])
    assert node.directory is not None if view.endswith("its-node") else "node2" in node.name
    assert isinstance(ACTIONS["config.set"].plan(parameters, cluster), Refusal) == (node.directory is None)


def test_without_a_sign_of_the_renamed_server_the_other_nodes_are_read() -> None:
    cluster = changed(seen("duplicate-server-name", "symphony-seed-its-node"), "node2", log=NOT_ASKED)
    # the name of its host would be a sign
    nodes = (replace(node, name="host-b") if node.name == "node2" else node for node in cluster.nodes)
    cluster = replace(cluster, nodes=tuple(nodes))
    (finding,) = judge("RT004", cluster).findings
    assert [each.procedure for each in finding.remedies] == [(Doctor("run", ("--ssh",)),)]


@pytest.mark.parametrize(("fault", "code"), [("missing-jwt", "AC001"), ("empty-jwt", "AC003")])
def test_peers_that_may_have_the_jwt_are_read_first(fault: str, code: str) -> None:
    (finding,) = judge(code, seen(fault, "symphony-seed-its-node")).findings
    assert [each.procedure for each in finding.remedies] == [(Doctor("run", ("--ssh",)),)]


def test_a_jwt_is_copied_only_if_the_files_show_enough() -> None:
    cluster = seen("missing-jwt", "monitoring-port-ssh")
    key = recording("hosts/missing-jwt").made.account
    store = cluster.node("node2").store
    deleted = Seen(replace(store.value, deleted_accounts=(cluster.account(key).token,)), store.where)
    (step,) = push.plan({"account": key}, cluster)
    assert (step.action, step.access, step.afterwards) == ("account.copy", None, ())
    for other in (
        seen("missing-jwt", "system-account-ssh"),
        changed(cluster, "node3", account_files=NOT_ASKED),
        changed(cluster, "node2", store=deleted),
    ):
        assert [each.action for each in push.plan({"account": key}, other)] == ["account.push"]


def test_the_log_shows_a_reload_until_the_next_start() -> None:
    cluster = changed(seen("reloaded", "monitoring-port-ssh"), "node2", server=NOT_ASKED)
    assert [each.nodes for each in judge("AC006", cluster).findings] == [("node2",)]
    logs = cluster.node("node2").log.value
    start = next(each for each in logs[0].history.entries if each.kind == "started")
    later = replace(logs[0].history, entries=(replace(start, until=cluster.observed_at + 1),))
    restarted = changed(cluster, "node2", log=Seen((*logs, replace(logs[0], history=later)), "logs"))
    assert not judge("AC006", restarted).findings
