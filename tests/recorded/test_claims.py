"""The statements about recorded faults hold, as far as that needs no live cluster. The judge notices false ones."""

import copy
import re
from functools import cache

import pytest

from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.diagnosis.engine.summarise import summarise
from tests.measure.following import causes, claims
from tests.measure.following.mistake import Mistake
from tests.measure.following.truth import Truth
from tests.support.recordings import FULLEST, recording, recordings

from .operators import Operator, checks

FULL = FULLEST["hosts"]
NOT_RUNNING = {"dead-node", "dead-host", "hung-node", "quorum-lost", "wizard-showing"}
"""The faults whose nodes have no running server."""
ON_REMOVED_NODE = {"ghost-peer", "replica-not-replaced"}
"""The faults whose node has left the cluster."""
VIEWS = [(recorded.folder.name, view) for recorded in recordings("hosts") for view in recorded.record["bundles"]]
FULLEST_BUNDLES = [
    (recorded, view)
    for recorded in recordings()
    for view in recorded.record["bundles"]
    if FULLEST.get(recorded.folder.parent.name, view) == view
]

STATED_AS_FACT = re.compile(
    r"cannot log in|([Cc]lients|users) cannot write|[Ww]rites [^.]*\bfail\b"
    r"|(data|messages?)( of [^.,]*)? (is|are|was|were) lost|exists? only on|only (copy|replica) (of|is)"
)
PREDICTION = re.compile(r"\b(if|when|once|after|until|unless|then|may|can|could|would|will|next)\b", re.IGNORECASE)


@cache
def report_of(fault, view=FULL):
    return recording(f"hosts/{fault}").diagnose(view).report


def mistake_of(fault):
    made = recording(f"hosts/{fault}").made
    return Mistake(
        made.nodes, made.text, sign=re.escape(made.stream) if made.stream and made.stream in made.text else ""
    )


@cache
def truth_of(fault):
    """Return what the lab has made, with the streams that the servers and the disks of the recording have."""
    recorded = recording(f"hosts/{fault}")
    nodes = {f"node{number}" for number in range(1, recorded.record["size"] + 1)}
    nodes -= {*recorded.made.nodes} if fault in ON_REMOVED_NODE else set()
    running = nodes - {*recorded.made.nodes} if fault in NOT_RUNNING else nodes
    placement = {}
    intact = {}
    cluster = Operator(fault, FULL).cluster
    unread = {node.name for node in cluster.nodes if fault == "dead-host" and node.is_down}
    for stream in cluster.streams:
        holders = nodes if stream.config.num_replicas >= len(nodes) else stream.listed_by | stream.directories
        placement[stream.account, stream.name] = frozenset(holders)
        on_disk = stream.directories | (holders & unread)
        intact[stream.account, stream.name] = on_disk if stream.config.is_file else stream.listed_by
    return Truth(frozenset(nodes), frozenset(running), placement=placement, intact=intact)


@pytest.mark.quick_cases(20)
@pytest.mark.parametrize(("fault", "view"), VIEWS)
def test_states_counts_and_losses_are_true_from_each_view(fault, view):
    assert claims.false_claims(report_of(fault, view), truth_of(fault)) == set()


@pytest.mark.parametrize("fault", sorted({fault for fault, _ in VIEWS} - ON_REMOVED_NODE))
def test_a_root_cause_names_the_fault_and_no_error_blames_another_node(fault):
    report = report_of(fault)
    truth = truth_of(fault)
    assert causes.causes_of(mistake_of(fault), report, truth)
    assert not [*causes.invented_causes(report, report_of("../healthy/hosts"), [mistake_of(fault)], truth)]
    assert claims.false_claims(report, truth) == set()


@pytest.mark.quick_cases(30)
@pytest.mark.parametrize(("recorded", "view"), FULLEST_BUNDLES, ids=str)
def test_a_consequence_for_clients_or_data_is_a_claim_or_a_prediction(recorded, view):
    for finding in recorded.diagnose(view).report["findings"]:
        sentences = [finding["title"], *finding["detail"].split(". ")]
        facts = [sentence for sentence in sentences if not PREDICTION.search(sentence)]
        assert finding["claims"] or not [*filter(STATED_AS_FACT.search, facts)], finding["code"]


def findings_below(fault, *others):
    """Return by code whether the explained findings only wait, if ``others`` are root causes beside the fault's."""
    report = summarise(diagnose([*checks(), *others], Operator(fault, FULL).cluster))
    return {found.code: found.only_waits for found in report.findings if found.cause}


def test_the_symptoms_of_a_dead_node_are_related():
    assert findings_below("dead-node") == dict.fromkeys(("RT003", "LG004", "JS003", "UI001"), False)


class TestTheJudgeNotices:
    """Each test falsifies one statement of a true report."""

    @pytest.fixture
    def report(self):
        return copy.deepcopy(report_of("dead-node"))

    @pytest.fixture
    def truth(self):
        known = truth_of("dead-node")
        works = {node: node in known.running for node in known.nodes}
        logins = {(account, node): works[node] for account, _ in known.placement for node in works}
        writes = {(stream, node): works[node] for stream in known.placement for node in works}
        return Truth(known.nodes, known.running, {}, logins, writes, known.placement, known.intact)

    def kinds(self, report, truth):
        return {claim.kind for claim in claims.false_claims(report, truth)}

    def test_nothing_in_the_true_report(self, report, truth):
        assert self.kinds(report, truth) == set()

    @pytest.mark.parametrize(("index", "state"), [(0, "down"), (1, "up")])
    def test_the_state_of_a_node(self, report, truth, index, state):
        report["statements"]["nodes"][index]["state"] = state
        assert self.kinds(report, truth) == {claims.STATE}

    @pytest.mark.parametrize(("is_partial", "expected"), [(False, {claims.COUNT}), (True, set())])
    def test_a_count_that_hides_that_it_covers_a_part(self, report, truth, is_partial, expected):
        (row,) = (row for row in report["statements"]["rows"] if row["area"] == "Streams")
        row["count"] |= {"number": 1, "total": len(truth.placement), "is_partial": is_partial}
        assert self.kinds(report, truth) == expected

    def test_a_verdict_that_writes_fail(self, report, truth):
        report["statements"]["writes"]["outcome"] = "fails"
        assert self.kinds(report, truth) == {claims.CLIENTS}

    def test_a_verdict_that_writes_work_although_one_node_refuses_them(self, report, truth):
        truth.writes.update({attempt: False for attempt in truth.writes if attempt[1] == "node3"})
        assert self.kinds(report, truth) == {claims.CLIENTS}

    @pytest.mark.parametrize(
        ("kind", "nodes", "expected"),
        [
            ("login-fails", ["node1"], {claims.CLIENTS}),
            ("login-fails", ["node2"], set()),
            ("write-fails", [], {claims.CLIENTS}),
            ("write-fails", ["node2"], set()),
            ("lost", [], {claims.LOSS}),
            ("only-copy", ["node2"], {claims.LOSS}),
            ("only-copy", ["node1", "node2", "node3"], {claims.LOSS}),
        ],
    )
    def test_a_claim_of_a_finding(self, report, truth, kind, nodes, expected):
        report["findings"][0]["claims"] = [{"kind": kind, "nodes": nodes, "accounts": [], "streams": []}]
        assert self.kinds(report, truth) == expected

    @pytest.mark.parametrize(("kind", "expected"), [("only-copy", {claims.LOSS}), ("lost", set())])
    def test_the_tense_of_a_loss(self, report, truth, kind, expected):
        stream = ("ACCOUNT", "KV_single")
        truth = Truth(truth.nodes, truth.running, intact={stream: frozenset()})
        claim = {
            "kind": kind,
            "nodes": ["node1"],
            "accounts": [],
            "streams": [{"account": "ACCOUNT", "name": stream[1]}],
        }
        report["findings"][0]["claims"] = [claim]
        assert self.kinds(report, truth) == expected

    @pytest.mark.parametrize(("node", "sign"), [("node3", "is down"), ("node2", r"nats\.config")])
    def test_a_mistake_whose_node_or_file_is_not_named(self, report, truth, node, sign):
        assert causes.causes_of(Mistake(("node2",), "", "is down"), report, truth)
        assert not causes.causes_of(Mistake((node,), "", sign), report, truth)

    def test_an_error_without_a_mistake(self, report, truth):
        (claim,) = causes.invented_causes(report, {"findings": []}, [Mistake(("node3",), "", "")], truth)
        assert claim.kind == claims.CAUSE

    def test_a_related_finding_that_was_there_before_or_stays(self, report):
        root, related, *_ = report["findings"]
        other = {"findings": [related]}
        assert [claim.kind for claim in causes.related_but_earlier(report, other)] == [claims.RELATED]
        assert [claim.kind for claim in causes.related_but_left([root], report, other)] == [claims.RELATED]
        related["only_waits"] = True
        assert not [*causes.related_but_left([root], report, other)]

    @pytest.mark.parametrize(("setting", "is_harmful"), [(None, True), ("jetstream.max_file", True), ("port", False)])
    def test_a_first_remedy_that_loads_the_mistake(self, report, truth, setting, is_harmful):
        mistake = Mistake(("node2",), "", r"nats\.config", file="nats.config", setting="port")
        if setting:
            edit = {"operation": "edit", "node": "node2", "file": "nats.config", "setting": setting}
            report["findings"][0]["remedies"][0]["changes"].insert(0, edit)
        assert bool([*causes.harmful_remedies(report, mistake, {"node2"}, truth)]) == is_harmful
