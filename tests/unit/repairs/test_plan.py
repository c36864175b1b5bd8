"""The plan is a pure function of report and snapshot; what costs data is not in it."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.repairs.plan import make_plan, steps_of
from symphony_doctor.changes.session.access import RepairAccess
from symphony_doctor.cli.exit_status import exit_status
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.diagnosis.engine.load import load_actions
from symphony_doctor.diagnosis.engine.providers import Provider
from symphony_doctor.model.action import Action, ActionStep, Refusal
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import EvidenceState, Missing, Seen
from symphony_doctor.model.finding import Finding, Remedy, Risk, Severity, Subject
from symphony_doctor.model.identity import OperatorIdentity, Tier
from symphony_doctor.model.jetstream import StreamState
from symphony_doctor.model.plan import PlannedStep, RepairPlan
from symphony_doctor.model.report import ReportedFinding
from symphony_doctor.model.server import Running
from symphony_doctor.output.reports._verdict import verdict
from symphony_doctor.output.reports.plan import has_same_details, manual_tasks_text
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.testing import (
    NOW,
    OPERATOR,
    SYMPHONY,
    SYSTEM,
    USER,
    changed,
    healthy,
    installed_checks,
    rebuilt,
    stream_state,
    token,
)
from symphony_doctor.testing.growth import instructions, two_samples
from tests.unit.checks.judging import with_streams
from tests.unit.edits import edited, other_cluster_name

ACTIONS = load_actions([Provider("symphony_doctor.changes.repairs.actions", "here")])
GIVEN = {account: Credentials(label="a test") for account in (SYSTEM, SYMPHONY, USER)}
REPAIR_ACCESS = RepairAccess(GIVEN, {name: Path(f"/{name}") for name in ("node1", "node2", "node3")})


def limited(cluster: Cluster, max_file: int = -1) -> Cluster:
    """Give every account a limit for its files."""
    tiers = (Tier(0, max_file=max_file, max_memory=-1, max_streams=-1, max_consumers=-1),)
    accounts = (replace(each, token=replace(each.token, tiers=tiers)) for each in cluster.accounts)
    return replace(cluster, accounts=tuple(accounts))


def plan(cluster: Cluster, repair_access: RepairAccess = REPAIR_ACCESS, max_file: int = -1) -> RepairPlan:
    report = diagnose(installed_checks(), cluster)
    return make_plan("p", report, limited(cluster, max_file), ACTIONS.actions.values(), repair_access)


def steps(action: str, cluster: Cluster, **parameters: str) -> tuple[ActionStep, ...] | Refusal:
    remedy = Remedy("", (), action=action, parameters=tuple(parameters.items()))
    return steps_of(remedy, cluster, ACTIONS.actions, REPAIR_ACCESS, {})


def refused(action: str, cluster: Cluster, **parameters: str) -> str:
    found = steps(action, cluster, **parameters)
    assert isinstance(found, Refusal), found
    return found.reason


def one_replica(cluster: Cluster, name: str = "KV_jobs", account: str = USER) -> Cluster:
    single = stream_state(name, account, ["node1"])
    nodes = []
    for node in cluster.nodes:
        assert isinstance(node.streams, Seen)
        kept = tuple(each for each in node.streams.value if (each.account, each.config.name) != (account, name))
        held = next(each for each in node.streams.value if each.state is not None)
        more = (replace(held, account=account, config=single.config, state=single),) if node.name == "node1" else ()
        nodes.append(replace(node, streams=Seen((*kept, *more), "JSZ")))
    return rebuilt(cluster, nodes)


def test_all_actions_are_loaded() -> None:
    assert sorted(ACTIONS.actions) == [
        "account.copy", "account.delete", "account.purge", "account.push", "account.reissue", "account.remove-keys",
        "cluster.join", "cluster.remove-dropped-pods",
        "config.copy-identity", "config.restore-identity", "config.restore-saved-identity",
        "config.set", "meta.remove-peer", "meta.rescue",
        "nodes.procedure", "stream.add-missing-replicas", "stream.adopt", "stream.compare-kept",
        "stream.finish-scaling", "stream.move-leader", "stream.refill", "stream.request", "stream.restore-kept",
        "stream.resubmit", "stream.set-replicas",
    ]  # fmt: skip
    assert ACTIONS.broken == ()
    for action in ACTIONS.actions.values():
        assert action.undo is not None or action.why_no_undo


@pytest.mark.extended
@pytest.mark.parametrize("actions", [{}, ACTIONS.actions], ids=["causes", "steps"])
def test_four_times_the_findings_take_four_times_the_work(actions: dict[str, Action]) -> None:
    def work(streams: int) -> tuple[int, RepairPlan]:
        cluster = two_samples(streams)
        every = (
            replace(
                each, config=replace(each.config, num_replicas=1), state=each.state and replace(each.state, replicas=())
            )
            for each in cluster.streams
        )
        cluster = limited(replace(cluster, streams=tuple(every)))
        report = diagnose([check for check in installed_checks() if check.code == "JS001"], cluster)
        repair_access = RepairAccess(
            {each.key: Credentials(label="a test") for each in cluster.accounts}, REPAIR_ACCESS.directories
        )
        return instructions(lambda: make_plan("p", report, cluster, actions.values(), repair_access))

    (few, one) = work(100)
    (many, four) = work(400)

    assert (len(one.steps) + len(one.refused_steps), len(four.steps) + len(four.refused_steps)) == (100, 400)
    assert bool(one.steps) is bool(actions)
    assert many < 4.5 * few


def test_every_action_that_a_check_proposes_exists() -> None:
    cluster = one_replica(healthy())
    proposed = {
        remedy.action
        for found in diagnose(installed_checks(), cluster).findings
        for remedy in found.finding.remedies
        if remedy.action
    }
    assert proposed == {"stream.set-replicas"}


def test_a_healthy_cluster_gives_an_empty_plan() -> None:
    assert plan(healthy()) == RepairPlan("p", (), ())


def test_equal_evidence_gives_an_equal_plan() -> None:
    cluster = one_replica(healthy())
    assert plan(cluster) == plan(one_replica(healthy()))
    assert hash(plan(cluster)) == hash(plan(cluster))
    (planned,) = plan(cluster).steps
    assert planned.step.changes == ("num_replicas: 1 -> 3; the other settings stay the same",)


def test_where_no_key_fits_the_plan_says_which_credentials_would() -> None:
    (refused_steps,) = plan(one_replica(healthy()), RepairAccess({}, {})).refused_steps
    assert f"no credentials for account alice ({USER})" in refused_steps.reason


def test_replicas_that_no_server_stores_are_added() -> None:
    """Servers never do it themselves once all nodes are peers."""

    def change(_: str, state: StreamState) -> StreamState:
        return replace(state, replicas=state.replicas[:1]) if state.config.name == "KV_jobs" else state

    stream = {"account": USER, "stream": "KV_jobs"}
    planned = steps("stream.add-missing-replicas", with_streams(healthy(), change), **stream)
    assert not isinstance(planned, Refusal)
    assert [each.changes for each in planned] == [("replicas: 2 -> 3; the configuration stays the same",)]
    assert "each of its 3 replicas" in refused("stream.add-missing-replicas", healthy(), **stream)


@pytest.mark.parametrize(
    ("down", "words"), [(["node3"], "the quorum is at risk"), (["node2", "node3"], "the quorum is lost")]
)
def test_replicas_and_peers_are_left_alone_without_a_safe_quorum(down: list[str], words: str) -> None:
    cluster = healthy()
    for name in down:
        cluster = changed(cluster, name, running=Seen(Running(up=False, how="refuses"), "INFO"))
    assert words in refused("stream.set-replicas", cluster, account=USER, stream="KV_jobs", replicas="3")
    assert words in refused("stream.resubmit", cluster, account=USER, stream="KV_jobs")
    assert words in refused("meta.remove-peer", cluster, peer="node9")


def test_a_quorum_that_is_not_known_is_no_quorum() -> None:
    cluster = healthy()
    for name in ("node2", "node3"):
        cluster = changed(cluster, name, running=Missing(EvidenceState.TIMED_OUT, "late"))
    assert "lost or unknown" in refused("stream.resubmit", cluster, account=USER, stream="KV_jobs")


@pytest.mark.parametrize("action", sorted(name for name, each in ACTIONS.actions.items() if not each.repairs_identity))
def test_nothing_but_the_identity_is_repaired_while_identities_differ(action: str) -> None:
    other = changed(healthy(), "node2", operator=Seen(OperatorIdentity(("O" + "X" * 55,), ()), "VARZ"))
    assert "operators differ" in refused(action, other)
    other = changed(healthy(), "node2", system_account=Seen("A" + "X" * 55, "VARZ"))
    assert "system accounts differ" in refused(action, other)


def test_a_server_that_holds_data_is_never_renamed() -> None:
    rename = {"file": "nats.config", "key": "server_name", "nodes": "node2", "operation": "set", "value": "node9"}
    assert "would delete its replicas" in refused("config.set", healthy(), **rename)
    reported = healthy().nodes[1].jetstream.get()
    empty = changed(
        healthy(),
        "node2",
        stream_directories=Seen((), "/node2/storage"),
        streams=Seen((), "JSZ"),
        jetstream=Seen(replace(reported, streams=()), "JSZ"),
    )
    assert not isinstance(steps("config.set", empty, **rename), Refusal)
    assert "another node already has the name" in refused("config.set", empty, **{**rename, "value": "node3"})
    unseen = changed(empty, "node2", stream_directories=Missing(EvidenceState.DENIED, "not permitted"))
    assert "may have data" in refused("config.set", unseen, **rename)


def test_a_server_gets_the_name_back_that_the_meta_group_still_counts() -> None:
    """node2 was started as node1: it keeps its copies under its own name alone."""
    rename = {"file": "nats.config", "key": "server_name", "nodes": "node2", "operation": "set"}
    cluster = changed(healthy(), "node2", server_name=Seen("node1", "VARZ"))
    assert not isinstance(steps("config.set", cluster, **rename, value="node2"), Refusal)
    assert "may have data" in refused("config.set", cluster, **rename, value="node9")


def test_a_file_with_another_name_gets_back_the_one_under_which_the_server_runs() -> None:
    """Its next start under the other name would delete its replicas."""
    back = {"file": "nats.config", "key": "server_name", "nodes": "node2", "operation": "set"}
    running = healthy().nodes[1].server.get()
    cluster = changed(
        healthy(),
        "node2",
        server=Seen(replace(running, server_name="legacy"), "VARZ"),
        server_name=Seen("legacy", "VARZ"),
    )
    assert not isinstance(steps("config.set", cluster, **back, value="legacy"), Refusal)
    assert "may have data" in refused("config.set", cluster, **back, value="node9")
    twice = changed(cluster, "node3", server_name=Seen("legacy", "VARZ"))
    assert "may have data" in refused("config.set", twice, **back, value="legacy")


def test_a_value_that_the_server_still_uses_is_restored_without_a_restart() -> None:
    """Somebody changed cluster.name in the file; the restart would separate the node."""
    back = {"file": "nats.config", "key": "cluster.name", "nodes": "node2", "operation": "set", "value": "symphony"}
    for cluster, restarts in ((healthy(), True), (edited(other_cluster_name, "node2"), False)):
        found = steps("config.set", cluster, **back)
        assert not isinstance(found, Refusal), found
        assert [(bool(step.afterwards), step.waits) for step in found] == [(restarts, restarts)]


@pytest.mark.parametrize("key", ["system_account", "operator", "jetstream.store_dir", "resolver_preload", "port"])
def test_no_other_key_of_nats_config_is_ever_set(key: str) -> None:
    change = {"file": "nats.config", "key": key, "nodes": "node2", "operation": "set", "value": "x"}
    reason = refused("config.set", healthy(), **change)
    assert "the doctor does not change" in reason or "part of the identity" in reason


@pytest.mark.parametrize("key", ["server_name", "port", "cluster", "cluster.listen", "client_advertise"])
def test_what_a_node_has_of_its_own_is_never_copied(key: str) -> None:
    copy = {"file": "nats.config", "key": key, "nodes": "node2", "operation": "copy", "from": "node1"}
    assert "must be different on each node" in refused("config.set", healthy(), **copy)


def test_uiport_and_identities_are_never_copied() -> None:
    copy = {"file": "symphony.config", "nodes": "node2", "operation": "copy", "from": "node1"}
    assert "uiport is different on each node" in refused("config.set", healthy(), key="network.uiport", **copy)
    node = healthy().node("node1")
    assert node is not None
    assert isinstance(node.symphony_config, Seen)
    config = node.symphony_config.value
    seed = replace(config.settings[1], path=("identity", "seed"), where=config.seeds[0].where, shown="secret:1")
    cluster = changed(
        healthy(), "node1", symphony_config=Seen(replace(config, settings=(seed,)), node.symphony_config.where)
    )
    other = replace(config, settings=(replace(seed, shown="secret:2"),))
    cluster = changed(cluster, "node2", symphony_config=Seen(other, "/node2/symphony.config"))
    assert "part of the identity" in refused("config.set", cluster, key="identity.seed", **copy)


def held(cluster: Cluster, name: str, **claims: object) -> Cluster:
    """Give one node another JWT of alice."""
    node = cluster.node(name)
    assert node is not None
    assert isinstance(node.account_claims, Seen)
    other = replace(token("account", USER, OPERATOR, digest="f" * 64), **claims)
    claimed = tuple(replace(each, token=other) if each.key == USER else each for each in node.account_claims.value)
    return changed(cluster, name, account_claims=Seen(claimed, node.account_claims.where))


@pytest.mark.parametrize(
    "claims",
    [
        {"issuer": "O" + "X" * 55},
        {"expires_at": int(NOW) - 1},
        {"not_before": int(NOW) + 60},
        {"signature_valid": False},
        {"subject": SYMPHONY},
    ],
    ids=["foreign", "expired", "not yet valid", "changed", "a different account"],
)
def test_a_newer_jwt_that_must_not_be_pushed_is_not(claims: dict[str, object]) -> None:
    cluster = held(healthy(), "node2", issued_at=int(NOW) - 5, **claims)
    found = steps("account.push", cluster, account=USER)
    assert not isinstance(found, Refusal)
    assert found[0]["digest"] == token("account", USER, OPERATOR).digest


def test_the_newest_valid_jwt_is_pushed_and_an_even_match_is_not_decided() -> None:
    newer = held(healthy(), "node2", issued_at=int(NOW) - 5)
    found = steps("account.push", newer, account=USER)
    assert not isinstance(found, Refusal)
    assert found[0]["digest"] == "f" * 64
    tied = held(healthy(), "node2")
    assert "issued in the same second" in refused("account.push", tied, account=USER)


def test_of_equal_causes_the_harmless_come_first() -> None:
    def planned(name: str, risk: Risk) -> Action:
        def step(_parameters: object, _cluster: Cluster) -> tuple[ActionStep, ...]:
            return (ActionStep(name, (), name, "", (), risk),)

        async def apply(_step: ActionStep, _action_io: object) -> str:
            return ""

        return Action(name, name, step, apply, why_no_undo="a test")

    cluster = one_replica(one_replica(one_replica(healthy(), "KV_a"), "KV_b"))
    report = diagnose([each for each in installed_checks() if each.code == "JS001"], cluster)
    risks = [Risk.DESTRUCTIVE, Risk.SAFE, Risk.DISRUPTIVE]
    actions = [planned(f"x.{risk}", risk) for risk in risks]
    findings = tuple(
        replace(found, finding=replace(found.finding, remedies=(Remedy("", (), action=action.name),)))
        for found, action in zip(report.findings, actions, strict=True)
    )
    made = make_plan("p", replace(report, findings=findings), cluster, actions, REPAIR_ACCESS)
    assert [each.step.risk for each in made.steps] == [Risk.SAFE, Risk.DISRUPTIVE, Risk.DESTRUCTIVE]
    assert [each.id for each in made.steps] == ["p-1", "p-2", "p-3"]


@pytest.mark.parametrize("away", ["node1", "node2"])
def test_files_that_were_read_elsewhere_are_not_changed_and_nothing_is_copied_from_them(away: str) -> None:
    place = f"ssh://op@{away}/opt/symphony"
    nodes = (replace(each, directory=place if each.name == away else None) for each in healthy().nodes)
    cluster = with_other_issuer(replace(healthy(), nodes=tuple(nodes)))
    remedy = Remedy("", (), action="config.set", parameters=COPY)
    here = RepairAccess(GIVEN, {name: path for name, path in REPAIR_ACCESS.directories.items() if name != away})

    refused = steps_of(remedy, cluster, ACTIONS.actions, here, {})

    assert isinstance(refused, Refusal)
    assert f"does not change the files of {away} at {place}." in refused.reason
    assert "On that machine" in refused.reason
    assert not isinstance(steps_of(remedy, cluster, ACTIONS.actions, REPAIR_ACCESS, {}), Refusal)


def test_files_that_nobody_gave_are_asked_for() -> None:
    remedy = Remedy("", (), action="config.set", parameters=COPY)

    refused = steps_of(remedy, with_other_issuer(healthy()), ACTIONS.actions, RepairAccess(GIVEN, {}), {})

    assert isinstance(refused, Refusal)
    assert "not on this machine" in refused.reason
    assert "--ssh or --node" in refused.reason


COPY = (
    ("file", "symphony.config"), ("nodes", "node1"), ("key", "oidc.issuer"), ("operation", "copy"), ("from", "node2"),
)  # fmt: skip


def with_other_issuer(cluster: Cluster) -> Cluster:
    """Give node1 another value of a key that may be copied."""
    node = cluster.node("node1")
    assert node is not None
    assert isinstance(node.symphony_config, Seen)
    config = node.symphony_config.value
    settings = tuple(
        replace(each, shown="other.example.com") if each.key == "oidc.issuer" else each for each in config.settings
    )
    return changed(cluster, "node1", symphony_config=Seen(replace(config, settings=settings), "x"))


def test_a_restart_that_would_lose_data_is_refused_as_in_a_report() -> None:
    """node2 leads streams whose directories are gone: its next start could leave a part of them."""
    cluster = changed(with_other_issuer(healthy()), "node1", stream_directories=Seen((), "/node1/storage"))
    remedy = Remedy("", (), action="config.set", parameters=COPY)
    found = steps_of(remedy, cluster, ACTIONS.actions, REPAIR_ACCESS, {})
    assert isinstance(found, Refusal)
    assert found.reason.startswith("Do not restart node1 yet: it leads")


def test_the_plan_says_why_a_report_does_not_recommend_a_repair() -> None:
    cluster = one_replica(healthy())
    report = diagnose([each for each in installed_checks() if each.code == "JS001"], cluster)
    words = "Do not remove node4 yet: stream S would be lost"
    findings = tuple(
        replace(each, finding=replace(each.finding, remedies=(Remedy(words, (), refused_action="meta.remove-peer"),)))
        for each in report.findings
    )
    made = make_plan("p", replace(report, findings=findings), cluster, ACTIONS.actions.values(), REPAIR_ACCESS)
    assert made.steps == ()
    assert [each.reason for each in made.refused_steps] == [words]


def test_the_plan_names_the_streams_that_a_step_concerns() -> None:
    """KV_jobs has its only copy on node1."""
    cluster = with_other_issuer(one_replica(healthy()))
    found = steps_of(Remedy("", (), action="config.set", parameters=COPY), cluster, ACTIONS.actions, REPAIR_ACCESS, {})
    assert not isinstance(found, Refusal)
    assert found[0].changes[-1].startswith("cannot be used")
    assert found[0].changes[-1].endswith(": KV_jobs")


def test_what_is_left_names_the_decision_of_a_person_or_else_the_first_remedy() -> None:
    remedies = (Remedy("Raise it", ()), Remedy("Delete data", ()))
    plain = Finding("Stream S is full", "", Subject("stream", "S"), (), (), remedies)
    open_ = replace(plain, title="Stream T is full", decision="Decide whether to raise the limit")
    found = tuple(
        ReportedFinding(each.title, "JS009", "x", Severity.WARNING, each, None, "") for each in (plain, open_)
    )
    text = manual_tasks_text(replace(diagnose((), healthy()), findings=found))
    assert text.splitlines() == [
        "To do by hand:",
        "  JS009 Stream S is full", "      Raise it",
        "  JS009 Stream T is full", "      Decide whether to raise the limit",
    ]  # fmt: skip


def test_a_plan_describes_steps_that_are_alike_once() -> None:
    steps = tuple(
        PlannedStep(f"p-{name}", name, "JS001", f"{name} has 1 replica", step)
        for name, risk in (("A", Risk.SAFE), ("B", Risk.SAFE), ("C", Risk.DISRUPTIVE))
        for step in [ActionStep("x", (), f"Scale {name}", "alice", ("1 -> 3",), risk)]
    )
    assert (has_same_details(steps[0], steps[1]), has_same_details(steps[1], steps[2])) == (True, False)


def test_the_room_of_an_account_is_shared_by_all_steps_of_a_plan() -> None:
    """Each of the two streams would fit alone."""
    cluster = one_replica(one_replica(healthy(), "KV_symphony_usage", SYMPHONY), "KV_symphony_shares", SYMPHONY)
    streams = (
        replace(each, state=replace(each.state, stored_bytes=10**6 if each.config.num_replicas == 1 else 0))
        for each in cluster.streams
        if each.state is not None
    )
    cluster = replace(cluster, streams=tuple(streams))
    assert len(plan(cluster, max_file=10**7).steps) == 2
    tight = plan(cluster, max_file=5 * 10**6)
    assert (len(tight.steps), len(tight.refused_steps)) == (1, 1)
    assert "needs a disk storage limit" in tight.refused_steps[0].reason


def test_a_difference_of_the_ledger_is_never_followed_by_healthy() -> None:
    report = diagnose(installed_checks(), healthy())
    assert report.is_healthy
    differing = replace(report, differences=("stream ORDERS does not follow ORIGIN",))
    assert not differing.is_healthy
    text = verdict(differing).text
    assert text == "The repair left 1 difference from the state before it"
    assert exit_status(differing, Severity.ERROR) != 0


def test_a_pending_restart_is_a_warning_in_nagios() -> None:
    report = diagnose(installed_checks(), healthy())
    pending = replace(report, pending_restart=("symphony-doctor", "restart", "node2"))
    assert [exit_status(each, Severity.ERROR, format_="nagios") for each in (report, pending)] == [0, 1]


def test_a_symptom_with_the_remedy_of_its_cause_adds_no_step() -> None:
    cluster = one_replica(healthy())
    report = diagnose(installed_checks(), cluster)
    (cause,) = (found for found in report.findings if found.code == "JS001")
    symptom = replace(cause, id="JS001-symptom", cause=cause.id)
    both = replace(report, findings=(cause, symptom))
    made = make_plan("p", both, limited(cluster), ACTIONS.actions.values(), REPAIR_ACCESS)
    assert [planned.finding for planned in made.steps] == [cause.id]
