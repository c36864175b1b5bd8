"""The evidence and the findings about one complaint, and the notes that the links make of them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from difflib import get_close_matches
from enum import StrEnum

from msgspec import Struct

from symphony_doctor.formats.nats.known_errors import KnownError
from symphony_doctor.model.check import is_of_family
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.finding import Finding, Remedy, Severity, Subject, account_of
from symphony_doctor.model.jetstream import Stream
from symphony_doctor.model.lookup import account_name, items_of
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.model.words import cut_middle
from symphony_doctor.sources.node.tokens import token_of
from symphony_doctor.why.complaint import Complaint
from symphony_doctor.why.responses import LiveEvidence, clients_in
from symphony_doctor.why.users import user_in


class LinkState(StrEnum):
    """The state of a link, the worst first."""

    FAILED = "failed"
    NOT_SEEN = "not seen"
    PASSED = "passed"


class Note(Struct, frozen=True):
    """Evidence about a link, on one ``node`` or on all. If it has passed, its ``cause`` is only a possible one."""

    text: str
    node: str = ""
    state: LinkState = LinkState.PASSED
    cause: ReportedFinding | None = None
    missing: Missing | None = None
    is_unchecked: bool = False
    """it only keeps the link from being ruled out: the other notes say more"""


def failed(title: str, fix: str, detail: str = "", node: str = "", *, is_sure: bool = True) -> Note:
    """Return a fault of this request. It has no check code, because a healthy cluster can have it."""
    finding = Finding(title, detail, Subject("request", title), (node,) if node else (), (), (Remedy(fix, ()),))
    severity, state = (Severity.ERROR, LinkState.FAILED) if is_sure else (Severity.WARNING, LinkState.PASSED)
    return Note(title, node, state, ReportedFinding("", "", "", severity, finding, None, "docs/troubleshooting.md"))


def possible(title: str, fix: str, detail: str = "") -> Note:
    """Return a state that can explain a complaint, and can also be intended."""
    return failed(title, fix, detail, is_sure=False)


def unseen(why: Missing | str, node: str = "") -> Note:
    """Return missing evidence. A text is the name of an input that was not given."""
    missing = Missing.of(Reason.NOT_GIVEN, detail=why) if isinstance(why, str) else why
    return Note(missing.why, node, LinkState.NOT_SEEN, missing=missing)


def unchecked(text: str, node: str = "") -> Note:
    """Return a part of a link that was not examined, so that the link is not ruled out."""
    return Note(text, node, LinkState.NOT_SEEN, is_unchecked=True)


def unchecked_gaps(evidence: Iterable[tuple[str, Evidence[object]]]) -> list[Note]:
    """Return ``gaps`` for evidence that only adds to the other evidence of a link."""
    return [unchecked(note.text, note.node) for note in gaps(evidence)]


def gaps(evidence: Iterable[tuple[str, Evidence[object]]]) -> list[Note]:
    """Return a note for each node whose evidence is missing or incomplete."""
    found = ((node, each if isinstance(each, Missing) else each.lacking) for node, each in evidence)
    return [unseen(each, node) for node, each in found if each is not None and not each.is_absence]


def nearest(name: str, names: Iterable[str], least: float = 0.0) -> str:
    """Return a sentence with the most similar names; empty if none has the ``least`` similarity, from 0 to 1."""
    known = {each.lower(): each for each in names if each}
    found = get_close_matches(name.lower(), known, 3, 0.5) or get_close_matches(name.lower(), known, 3, least)
    return f"The nearest: {', '.join(known[each] for each in found)}." if found else ""


class RequestContext(Struct, frozen=True):
    """Everything that the links judge. ``error`` is empty if the complaint has no known one."""

    complaint: Complaint
    error: KnownError
    cluster: Cluster
    report: Report
    live: LiveEvidence

    @property
    def stream(self) -> Stream | None:
        """Return the stream of the request."""
        return self.cluster.stream(self.complaint.account, self.complaint.stream)

    def name(self, account: str = "") -> str:
        """Return the name of an account; by default of the complaint's."""
        key = account or self.complaint.account
        return account_name(self.cluster, key) or cut_middle(key, 40)

    def client_names(self, *, of_user: bool = True) -> set[str]:
        """Return the names and keys of the subscribers and the account's clients; with ``--as``, those ``of_user``."""
        live = self.live
        accounts = {self.complaint.account, *(each.account for each in self.live.hops)}
        serving = {(it.name, it.jwt) for hop in live.hops for _, it in clients_in(hop.clients)}
        own = {(it.name, it.jwt) for each in (live.clients, live.closed) for _, it in clients_in(each)}
        if live.user is not None and of_user:
            own = {("", live.user.text), *(each for each in own if each[1] == live.user.text)}
        users = [(name, token_of(user)) for name, text in serving | own if (user := user_in(text))]
        return {it for name, user in users if user.account in accounts for it in (name, user.subject) if it}

    def finding_notes(
        self, *codes: str, about: Complaint | None = None, is_sure: bool = True, only_errors: bool = False
    ) -> Iterator[Note]:
        """Yield a note for each warning or error of some checks or families of checks, in the order of ``codes``.

        Findings about other accounts, streams or consumers than those of ``about`` are skipped; the default is this
        complaint. With ``is_sure`` a finding fails its link, otherwise it is only a possible cause.
        """
        complaint = about or self.complaint
        min_severity = Severity.ERROR if only_errors else Severity.WARNING
        state = LinkState.FAILED if is_sure else LinkState.PASSED
        for code in codes:
            for reported in self.report.findings:
                is_selected = is_of_family(reported.code, code) and reported.severity >= min_severity
                if is_selected and self.is_about(reported, complaint):
                    yield Note(reported.finding.title, state=state, cause=reported)

    def is_about(self, found: ReportedFinding, about: Complaint) -> bool:
        """Tell whether a finding is not about another account, stream, consumer or client than a complaint."""
        subject = found.finding.subject
        # these findings name clients, but not their account
        if about.account and found.code == "SV013":
            return any(subject.name.endswith(f" {each}") for each in self.client_names())
        if about.account and found.code == "SV010":
            lost = (it.user for node in self.cluster.nodes for it in items_of(node.lost_clients))
            names = (it.name for it in lost if it and it.account == about.account and self.live.user is None)
            return any(each in subject.name for each in names)
        if about.account and found.code == "SV005" and subject.kind == "node":
            servers = (node.server.value for node in self.cluster.nodes if isinstance(node.server, Seen))
            dropped = {it.account for each in servers for it in each.client_loads or () if it.dropped_at}
            return not dropped or not dropped.isdisjoint((about.account, *(it.account for it in self.live.hops)))
        if about.account and account_of(subject) not in {None, about.account}:
            return False
        stream, _, consumer = subject.name.partition(" > ")
        is_other = about.stream != stream and bool(about.stream or about.subject)
        is_other |= bool(consumer) and about.consumer not in {"", consumer}
        return subject.kind not in {"stream", "consumer"} or not is_other
