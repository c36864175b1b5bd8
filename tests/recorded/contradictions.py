"""Comparison of the report of a partial view with that of the full view."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache

from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.internal_api import gaps_of
from symphony_doctor.model import steps
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import Cluster, Kind, Node
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Finding, Remedy, Severity
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.report import CheckStatus, ReportedFinding
from symphony_doctor.sources.observation import Snapshot
from symphony_doctor.workflows.check_selection import load_checks
from symphony_doctor.workflows.gather import cluster_of


@dataclass(frozen=True)
class Diagnosis:
    """The findings of one view."""

    findings: tuple[ReportedFinding, ...]
    marks: dict[str, list[str]]
    """what identifies each node, the most certain first: a node that was not read may be named by its address"""
    down: frozenset[str]
    unread: frozenset[str]
    """the nodes of which a part of the files is unknown"""

    @classmethod
    def of(cls, snapshot: Snapshot) -> Diagnosis:
        cluster = cluster_of(snapshot)
        report = diagnose(_checks(), cluster)
        assert not [(each.code, each.reason) for each in report.results if each.status is CheckStatus.CRASHED]
        marks = {node.name: [*_marks(node, cluster)] for node in cluster.nodes}
        down = frozenset(node.name for node in cluster.nodes if node.is_down)
        gaps = gaps_of(cluster, Kind.NATS_CONFIG, Kind.SYMPHONY_CONFIG, Kind.ACCOUNT_FILES, Kind.STORE, Kind.LOG)
        return cls(report.findings, marks, down, frozenset(each.node for each in gaps if each.node))


@cache
def _checks() -> list[Check]:
    return [each for each in load_checks(()).checks if Kind.PROBE not in each.needs]


def _marks(node: Node, cluster: Cluster) -> Iterator[str]:
    yield from (each.value.server_id for each in (node.server, node.greeting, node.ping) if isinstance(each, Seen))
    # on hosts, each run has its own node at this path
    yield from {node.directory or ""} - {"", "/opt/symphony"}
    routes = (route for each in cluster.nodes for route in items_of(each.configured_routes))
    yield from sorted({each.address for each in routes if each.targets == (node.name,)})
    yield from {node.client_url or ""} - {"", "127.0.0.1:4222"}
    yield from (node.name, node.name.removesuffix(".example.com"))


_ABOUT_ALL = re.compile(
    r"(?<!route to )\b(?:no|any|every|all)(?: other| running)? (?:node|resolver|disk)s?\b(?! (?:are|is) up)"
    r"|no server uses|nowhere|exists? only on|only (?:complete )?copy",
    re.IGNORECASE,
)
_LOOKS = re.compile(r"(Check|Compare|Find|Look|Read|Show|Wait|Do not|Run `?symphony-doctor)\b")
"""The titles of remedies without steps that change nothing."""
_SHARED_OBJECT = re.compile(r"Edit keys? .*? of (?:ConfigMap|Secret) ")
_HARMLESS = (steps.Wait, steps.Pause, steps.OkToStop)
_PEERS = {peer_id(name): name for name in (f"node{number}" for number in range(1, 10))}
_READING = {"run", "why", "timeline", "verify", "streams", "ok-to-stop", "probe"}


def contradictions(partial: Diagnosis, full: Diagnosis) -> Iterator[tuple[ReportedFinding, str]]:
    """Yield each finding of a partial view that is not just a weaker form of the full one, with the difference."""
    known = {mark: name for name, marks in full.marks.items() for mark in marks}
    names = {
        name: next((known[each] for each in marks if each in known), name) for name, marks in partial.marks.items()
    }
    names = _PEERS | names
    advised = {
        change for each in full.findings for remedy in each.finding.remedies for change in _changes(remedy, _PEERS)
    }
    advised |= {(remedy.action, "", "") for each in full.findings for remedy in each.finding.remedies if remedy.action}
    # an edit without a key is one that the title describes
    advised |= {("edit", node, "") for what, node, _ in advised if what == "edit"}
    # only its own files show why a node is down: "start it and check its log" is how a person finds that out
    advised |= {("start", names[name], "") for name in partial.unread if names[name] in full.down}
    # to derive the files of a node again includes any edit of them
    derived_nodes = {node for what, node, _ in advised if what == "deriveconfiguration"}
    problems = [each for each in full.findings if each.severity > Severity.INFO]
    for each in partial.findings:
        finding = each.finding
        alike = [other for other in full.findings if other.code == each.code]
        same = [other for other in alike if other.finding.subject == finding.subject] or alike
        changes = {change for remedy in finding.remedies for change in _changes(remedy, names)}
        edits_of_derived = {
            (what, node, key) for what, node, key in changes if what == "edit" and node in derived_nodes
        }
        if further := changes - advised - edits_of_derived:
            yield each, f"advises {sorted(further)}"
        for words in _claims(finding).difference(*(_claims(other.finding) for other in same)) if partial.unread else ():
            yield each, f'claims "{words}"'
        # a related finding names the nodes that suffer from its cause
        if each.severity is Severity.INFO or each.cause is not None:
            continue
        blamed = {names.get(name, name) for name in finding.nodes}
        guilty = {_PEERS.get(name, name) for other in same or problems for name in other.finding.nodes}
        # it may name several suspects with the culprit among them, if it changes none of the others
        is_open = blamed & guilty and not any(node in blamed - guilty for _, node, _ in changes)
        if not problems:
            yield each, "is a false alarm"
        elif blamed - guilty and not is_open:
            yield each, f"blames {sorted(blamed - guilty)}"


def _claims(finding: Finding) -> set[str]:
    """Return the words with which a finding states something about all nodes."""
    texts = (finding.title, finding.detail, *(each.actual for each in finding.evidence))
    return {words.lower() for text in texts for words in _ABOUT_ALL.findall(text)}


def _changes(remedy: Remedy, names: dict[str, str]) -> Iterator[tuple[str, str, str]]:
    """Yield each change of a remedy as its kind, its node and its object, without paths and credentials."""
    if remedy.needs_system_account:
        return  # `fix` gets the full view, and applies the remedy of that
    if not remedy.procedure and not remedy.refused_action and not _LOOKS.match(remedy.title):
        yield remedy.action or " ".join(remedy.title.split()[:2]), "", ""
    edits_shared_object = _SHARED_OBJECT.match(remedy.title)
    for step in remedy.procedure:
        for what, node, name in _changes_of_step(step, names):
            # the step names any one of the pods that mount the object
            yield what, "" if edits_shared_object and what == "edit" else node, name
    if remedy.title.startswith("Reissue"):
        yield "reissue", "", ""  # its steps are those that push any JWT


def _changes_of_step(step: steps.AnyStep, names: dict[str, str]) -> Iterator[tuple[str, str, str]]:
    node = names.get(step.subject or "", step.subject or "")
    match step:
        case _ if step.only_reads or isinstance(step, _HARMLESS):
            pass
        case steps.Doctor():
            yield from ((command, "", "") for command in {step.command} - _READING if "--dry-run" not in step.arguments)
        case steps.Nats():
            yield (" ".join(step.words), *((node, "") if step.removes else ("", step.name or "")))
        case steps.Edit():
            yield "edit", node, step.change.key if step.change else ""
        case steps.Restart():
            yield from (("stop", node, ""), ("start", node, ""))
        case steps.Run():
            yield str(step.arguments[0]), node, ""
        case steps.CopyFiles():
            yield "copy", names.get(step.to, step.to), ""
        case _:
            yield type(step).__name__.lower(), node, ""
