"""The evidence and the findings about one complaint, and the notes that the links make of them."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from difflib import get_close_matches
from enum import StrEnum
from typing import Final

from msgspec import Struct

from symphony_doctor.diagnosis.why.complaint import Complaint
from symphony_doctor.diagnosis.why.operations import ClientOperation, possible_operations
from symphony_doctor.diagnosis.why.responses import LiveEvidence, clients_in
from symphony_doctor.diagnosis.why.users import user_in
from symphony_doctor.formats.nats.known_errors import KnownError
from symphony_doctor.model.check import is_of_family
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.finding import Finding, Severity, Subject, account_of, remedy_from_advice
from symphony_doctor.model.jetstream import Stream
from symphony_doctor.model.lookup import account_name, items_of
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.model.traits import RequestEffect
from symphony_doctor.model.words import cut_middle
from symphony_doctor.sources.node.tokens import token_of

RECENT_SECONDS: Final = 300.0
"""Seconds for which a refusal or a warning counts, as in SV010 and SV013."""

MISSPELT: Final = "If the client has a wrong name, the nearest:"

_REPEATED_LINES: Final = "LG005"
_SLOW_CONSUMERS: Final = "SV005"
_CLIENTS_REFUSED: Final = "SV010"
_CLIENT_PERMISSIONS: Final = "SV013"


class LinkState(StrEnum):
    """The state of a link, the worst first."""

    FAILED = "failed"
    NOT_SEEN = "not seen"
    PASSED = "passed"


class Note(Struct, frozen=True):
    """One piece of evidence about a link of the request, on one ``node`` or on all.

    The ``cause`` of a failed note is certain. The ``cause`` of a note that has passed is only a possible one.
    """

    text: str
    node: str = ""
    state: LinkState = LinkState.PASSED
    cause: ReportedFinding | None = None
    missing: Missing | None = None
    is_unchecked: bool = False
    """the note only keeps the link from being ruled out, so it is shown after the other notes"""
    is_setting: bool = False
    """the note comes from the table of settings: it lists some, or has one as its cause"""
    is_quotation: bool = False
    """the note quotes a log, so a screen shows it beside the other notes of its link"""
    asks_to_listen: bool = False
    """its cause is in the client's request, which only `--listen` shows"""


def fault_note(title: str, fix: str, detail: str = "", node: str = "", *, is_sure: bool = True) -> Note:
    """Return a note that names a cause of the user's problem, with ``fix`` as its remedy.

    With ``is_sure``, the cause is an error, and the note fails its link (a step of the request, such as its login).
    Otherwise the cause is only possible: it is a warning, and the link still passes.

    The cause is wrapped as a finding, so that it is shown like the findings of checks. It has no check code, because
    even a healthy cluster can refuse a request.
    """
    finding = Finding(
        title=title,
        detail=detail,
        subject=Subject("request", title),
        nodes=(node,) if node else (),
        evidence=(),
        remedies=(remedy_from_advice(fix),),
    )
    cause = ReportedFinding(
        id="",
        code="",
        name="",
        severity=Severity.ERROR if is_sure else Severity.WARNING,
        finding=finding,
        cause=None,
        docs="docs/troubleshooting.md",
    )
    state = LinkState.FAILED if is_sure else LinkState.PASSED
    return Note(title, node, state, cause)


def possible_cause(title: str, fix: str, detail: str = "") -> Note:
    """Return a note on a possible cause: a state that can explain a complaint, and can also be intended."""
    return fault_note(title, fix, detail, is_sure=False)


def unseen_note(why: Missing | str, node: str = "") -> Note:
    """Return a note on missing evidence. ``why`` is the reason, or names the evidence, and is then shown after "no"."""
    missing = Missing.of(Reason.NOT_GIVEN, detail=why) if isinstance(why, str) else why
    return Note(missing.why, node, LinkState.NOT_SEEN, missing=missing)


def note_that_no(clause: str) -> Note:
    """Return a note on missing evidence that is shown as "no" and a clause, as in "no subject was named"."""
    return unseen_note(clause)


def unchecked_note(text: str, node: str = "") -> Note:
    """Return a note on a part of a link that was not examined, so that the link is not ruled out."""
    return Note(text, node, LinkState.NOT_SEEN, is_unchecked=True)


def unchecked_gaps(evidence: Iterable[tuple[str, Evidence[object]]]) -> list[Note]:
    """Return an ``unchecked_note`` for each node that lacks some supplementary evidence."""
    return [unchecked_note(note.text, note.node) for note in gap_notes(evidence)]


def gap_notes(evidence_by_node: Iterable[tuple[str, Evidence[object]]]) -> list[Note]:
    """Return a note for each node whose evidence is missing or incomplete. A proven absence is not a gap."""
    notes = []
    for node, evidence in evidence_by_node:
        missing = evidence if isinstance(evidence, Missing) else evidence.lacking
        if missing is not None and not missing.is_absence:
            notes.append(unseen_note(missing, node))
    return notes


def suggest_names(name: str, candidates: Iterable[str], min_similarity: float = 0.0, lead: str = "The nearest:") -> str:
    """Return ``lead`` with up to three candidates that resemble a name; empty if none does.

    A similarity is from 0 to 1. ``min_similarity`` applies only if no candidate reaches 0.5.
    """
    by_lower_case = {candidate.lower(): candidate for candidate in candidates if candidate}
    matches = get_close_matches(name.lower(), by_lower_case, n=3, cutoff=0.5)
    if not matches:
        matches = get_close_matches(name.lower(), by_lower_case, n=3, cutoff=min_similarity)
    if not matches:
        return ""
    return f"{lead} {', '.join(by_lower_case[match] for match in matches)}."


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

    @property
    def operations(self) -> frozenset[ClientOperation]:
        """Return the operations that the complaint can be about."""
        return possible_operations(self.complaint, self.error)

    @property
    def is_error_vague(self) -> bool:
        """Tell whether the error is absent, or has many causes, such as a timeout or "not found"."""
        return not self.error.cause or self.error.is_transient or self.error.is_routine

    def account_name(self, account: str = "") -> str:
        """Return the name of an account, by default the complaint's. Without a name, return its shortened key."""
        key = account or self.complaint.account
        return account_name(self.cluster, key) or cut_middle(key, 40)

    def client_names(self, *, of_user: bool = True) -> set[str]:
        """Return the names by which a server's log can identify the clients that are involved in the request.

        A log names a client by its connection name or by its user key, so both are returned. Involved are the
        clients of the complaint's account and the request's subscribers. With ``of_user``, the account's clients are
        limited to those of the ``--as`` user, if one was given. Clients without a user JWT of an account on the
        request's path are omitted.
        """
        accounts_on_path = {self.complaint.account, *(hop.account for hop in self.live.hops)}
        names: set[str] = set()
        for connection_name, jwt in self._connection_names_and_jwts(of_user=of_user):
            user = user_in(jwt)
            if user is None:
                continue
            token = token_of(user)
            if token.account in accounts_on_path:
                user_key = token.subject
                names.update((connection_name, user_key))
        return names - {""}

    def _connection_names_and_jwts(self, *, of_user: bool) -> set[tuple[str, str]]:
        """Return the name and the user JWT of each open or closed connection that can be involved in the request.

        With ``of_user`` and a user of ``--as``, connections of other users count only if they may receive the
        request.
        """
        live = self.live
        open_and_closed = clients_in(live.clients) + clients_in(live.closed)
        names_and_jwts = {(peer.name, peer.jwt) for _, peer in open_and_closed}
        if live.user is not None and of_user:
            names_and_jwts = {(name, jwt) for name, jwt in names_and_jwts if jwt == live.user.text}
            # the key of this user counts even if it has no connection
            names_and_jwts.add(("", live.user.text))

        names_and_jwts.update((peer.name, peer.jwt) for _, peer in clients_in(live.exporter_clients))
        # a hop is an account and a subject that the request reaches; its clients are the subscribers there
        for hop in live.hops:
            names_and_jwts.update((peer.name, peer.jwt) for _, peer in clients_in(hop.clients))
        return names_and_jwts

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

    def link_notes(self, link: str, *, is_sure: bool = True) -> Iterator[Note]:
        """Yield the findings that their checks declare as certain causes at a link, and then the likely ones.

        Without ``is_sure``, the request may not need this link, so all of them are only possible causes.
        """
        of_link = [reported for reported in self.report.findings if reported.traits.link == link]
        for effect in (RequestEffect.CERTAIN, RequestEffect.LIKELY):
            codes = dict.fromkeys(reported.code for reported in of_link if reported.traits.affects_requests is effect)
            yield from self.finding_notes(*codes, is_sure=is_sure and effect is RequestEffect.CERTAIN)

    def is_about(self, reported: ReportedFinding, complaint: Complaint) -> bool:
        """Tell whether a finding can concern a complaint: it names no other account, stream, consumer or client.

        The ``subject`` of a finding is the thing that it is about. The ``subject`` of a complaint is a NATS subject.
        """
        subject = reported.finding.subject
        if not complaint.account:
            return not _is_other_stream_or_consumer(subject, complaint)

        # The findings of the next three checks name no account. They count if they fit the clients of this account.
        if reported.code == _CLIENT_PERMISSIONS:
            return any(subject.name.endswith(f" {name}") for name in self.client_names())
        if reported.code == _CLIENTS_REFUSED:
            # if --as gives a user, the doctor logs in with it, and that shows better whether it is refused
            return self.live.user is None and self._names_refused_user(subject, complaint.account)
        if reported.code == _SLOW_CONSUMERS and subject.kind == "node":
            return self._may_have_slow_consumer(complaint.account)

        is_other_account = account_of(subject) not in {None, complaint.account}
        if is_other_account or self._quotes_other_account(reported):
            return False
        return not _is_other_stream_or_consumer(subject, complaint)

    def _quotes_other_account(self, reported: ReportedFinding) -> bool:
        """Tell whether a finding is about repeated lines of a log that name only accounts which the request avoids."""
        if reported.code != _REPEATED_LINES:
            return False
        quoted = " ".join(evidence.actual for evidence in reported.finding.evidence)
        keys = set(re.findall(r"\bA[A-Z2-7]{55}\b", quoted))
        return bool(keys) and keys.isdisjoint({self.complaint.account, *self.live.accounts})

    def _names_refused_user(self, subject: Subject, account: str) -> bool:
        """Tell whether the subject of a finding names a user of an account that a server refused or disconnected."""
        for node in self.cluster.nodes:
            users = [client.user for client in items_of(node.lost_clients) if client.user]
            if any(user.account == account and user.name in subject.name for user in users):
                return True
        return False

    def _may_have_slow_consumer(self, account: str) -> bool:
        """Tell whether a client that was dropped for being slow is in ``account``, or in one that the request reaches.

        If the servers identify no such client, any account may be affected.
        """
        affected_accounts: set[str] = set()
        for node in self.cluster.nodes:
            if isinstance(node.server, Seen):
                loads = node.server.value.client_loads or ()
                affected_accounts.update(load.account for load in loads if load.dropped_at)
        if not affected_accounts:
            return True
        return account in affected_accounts or any(hop.account in affected_accounts for hop in self.live.hops)


def _is_other_stream_or_consumer(subject: Subject, complaint: Complaint) -> bool:
    """Tell whether the subject of a finding is a stream or a consumer that the complaint is not about."""
    if subject.kind not in {"stream", "consumer"}:
        return False
    # a consumer is named "STREAM > CONSUMER"
    stream, _, consumer = subject.name.partition(" > ")
    # a complaint with a NATS subject but without a stream is about none of the streams
    is_other_stream = complaint.stream != stream and bool(complaint.stream or complaint.subject)
    is_other_consumer = bool(consumer) and complaint.consumer not in {"", consumer}
    return is_other_stream or is_other_consumer
