"""Judges the links of a request in their order, and chooses the cause."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from typing import Final

from msgspec import Struct

from symphony_doctor.formats.nats.known_errors import known_error
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.evidence import State
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.report import ReportedFinding, Status
from symphony_doctor.model.words import join_names, plural
from symphony_doctor.why import access_links, listened_link, stream_links, subject_links
from symphony_doctor.why.context import LinkState, Note, RequestContext, failed, gaps, possible, unchecked, unseen
from symphony_doctor.why.copies_link import copies_link
from symphony_doctor.why.entry_link import key_link, object_link
from symphony_doctor.why.full_stream import full_stream
from symphony_doctor.why.history import past_events
from symphony_doctor.why.link_checks import checks_of_link, findings_on_path, skipped_checks
from symphony_doctor.why.log_search import contains, searched_phrases
from symphony_doctor.why.settings import in_effect


def _servers_link(context: RequestContext) -> Iterator[Note]:
    """Yield the faults of nodes and routes that can delay or fail any request, and a count of their checks."""
    yield from context.link_notes("servers")
    if context.error.is_transient:
        yield from past_events(context)
    yield from gaps((node.name, node.server) for node in context.cluster.nodes)
    counts = Counter(result.status for result in checks_of_link(context, "servers"))
    if not counts[Status.PASSED]:
        yield unseen("check could run")
        return
    # failed checks are not counted: each is a cause, or about another request
    summary = ", ".join(f"{counts[status]} {status}" for status in (Status.PASSED, Status.SKIPPED) if counts[status])
    yield Note(f"checks of nodes and routes: {summary}")


def _logs_link(context: RequestContext) -> Iterator[Note]:
    """Yield for each node whether its log contains the error, and if so the findings that quote the error.

    Yield nothing if the logs were not searched.
    """
    if context.live.log_lines is None:
        return
    for node in context.cluster.nodes:
        # None if the log could not be read; empty if it lacks the error
        matching_lines = context.live.log_lines.get(node.name)
        if matching_lines:
            yield from _findings_quoting_error(context)
            yield _logged(context, node.name, matching_lines)
        elif matching_lines is not None:
            phrases = join_names([f'"{phrase}"' for phrase in searched_phrases(context.complaint.error)])
            yield Note(f"the end of the log lacks {phrases}", node.name)
        elif log_gaps := gaps([(node.name, node.log)]):
            yield from log_gaps
        else:
            yield unseen("text of its log", node.name)


def _findings_quoting_error(context: RequestContext) -> Iterator[Note]:
    """Yield as a certain cause each finding whose evidence contains the text of the user's error."""
    for reported in context.report.findings:
        if any(contains(evidence.actual, context.complaint.error) for evidence in reported.finding.evidence):
            yield Note(reported.finding.title, state=LinkState.FAILED, cause=reported)


def _logged(context: RequestContext, node: str, lines: list[str]) -> Note:
    """Return a possible cause for the ``lines`` of a node's log that contain the user's error.

    If the error always has the same cause (``is_exact``) and the last line is that error, name the cause. Otherwise
    refer to the timeline.
    """
    error = context.error
    summary = f"The log of {node} has this text in {plural(len(lines), 'line')}"
    if error.is_exact and known_error(lines[-1]) == error:
        return failed(error.cause, error.advice, f"{summary}. The last: {lines[-1]}", node, is_sure=False)
    fix = f"See what happened at that time with {doctor_command('timeline')}"
    return possible(summary, fix, f"The last: {lines[-1]}")


LINKS: Final[dict[str, Callable[[RequestContext], Iterator[Note]]]] = {
    "account": access_links.account_link,
    "login": access_links.login_link,
    "permission": access_links.permission_link,
    "import": subject_links.import_link,
    "subscriber": subject_links.subscriber_link,
    "stream": stream_links.stream_link,
    "mirror": stream_links.mirror_link,
    "copies": copies_link,
    "key": key_link,
    "object": object_link,
    "consumer": stream_links.consumer_link,
    "client": access_links.client_link,
    "servers": _servers_link,
    "logs": _logs_link,
    "advisories": listened_link.advisories_link,
}


class Link(Struct, frozen=True):
    """A link with its notes, the most important first."""

    name: str
    notes: tuple[Note, ...]

    @property
    def state(self) -> LinkState:
        """Return the worst state of its notes. ``LinkState`` lists the worst first."""
        return min((note.state for note in self.notes), key=list(LinkState).index)

    @property
    def has_cause(self) -> bool:
        """Tell whether it has failed, or has a possible cause."""
        return any(note.cause for note in self.notes)

    @property
    def is_partly_seen(self) -> bool:
        """Tell whether evidence is missing, and the other evidence shows no fault."""
        return self.state is LinkState.NOT_SEEN and any(note.state is LinkState.PASSED for note in self.notes)


class Answer(Struct, frozen=True):
    """The links that apply. ``causes`` begin with that of the first failed link, if there is one."""

    links: tuple[Link, ...]
    causes: tuple[ReportedFinding, ...]

    @property
    def failed(self) -> str | None:
        """Return the name of the first link that fails."""
        for link in self.links:
            if link.state is LinkState.FAILED:
                return link.name
        return None

    @property
    def is_unproven(self) -> bool:
        """Tell whether evidence that was requested is missing."""
        for link in self.links:
            if any(note.missing and note.missing.state is not State.NOT_ASKED for note in link.notes):
                return True
        return False


def answer_to(context: RequestContext) -> Answer:
    """Judge the links that can cause the error, or all if it is unknown, and choose the causes from their notes.

    A link is one thing that the request needs, such as its account or its stream. Links without notes are omitted.
    """
    notes_by_link = _judge_links(context)
    links = []
    all_notes = []
    for name in LINKS:
        notes = notes_by_link.get(name)
        if not notes:
            continue
        # the fault may have passed, so such a link is never shown as ruled out
        if name in _links_of_origin(context):
            notes.append(unchecked("it shows no fault now, but the error comes from this link"))
        notes.extend(skipped_checks(context, name))
        notes.sort(key=_rank)
        links.append(Link(name, tuple(notes)))
        all_notes += notes
    return Answer(tuple(links), _causes(all_notes))


def _judge_links(context: RequestContext) -> dict[str, list[Note]]:
    """Return the notes of each link, with the causes from errors.toml and the findings that can affect the request.

    The first note that fails becomes the answer, so the order of the notes matters.
    """
    error = context.error
    notes_by_link = {name: list(judge(context)) for name, judge in LINKS.items() if error.concerns(name)}
    if error.first_link:
        link_notes = notes_by_link[error.first_link]
        listed_causes = list(_listed_causes(context))
        # the link's own notes are more specific and come first, unless the error blames a setting (``needs``)
        names_server_rule = error.needs and not error.is_transient
        if names_server_rule:
            notes_by_link[error.first_link] = listed_causes + link_notes
        else:
            notes_by_link[error.first_link] = link_notes + listed_causes
    if "stream" in notes_by_link:
        notes_by_link["stream"] = [*full_stream(context), *notes_by_link["stream"]]
    for name, note in findings_on_path(context):
        notes = notes_by_link.setdefault(name, [])
        is_duplicate = any(other.cause is note.cause for other in notes)
        if not is_duplicate:
            notes.append(note)
    return notes_by_link


def _links_of_origin(context: RequestContext) -> list[str]:
    """Return the links that the error comes from, which are not ruled out even if they show no fault at present.

    An unknown error has none. Neither has a transient one, such as a timeout, which many links can cause.
    """
    error = context.error
    if not error.cause or error.is_transient:
        return []
    if error.first_link == "stream":
        return ["stream", "key", "object"]
    return [error.first_link]


def _rank(note: Note) -> int:
    """Return the position of a note within its link.

    The order: certain causes, possible causes, evidence that could not be read, evidence without a fault, and last the
    things that were not examined.
    """
    if note.cause is not None:
        return 0 if note.state is LinkState.FAILED else 1
    is_unrequested = note.missing is not None and note.missing.state is State.NOT_ASKED
    if note.is_unchecked or is_unrequested:
        return 4
    return 2 if note.state is LinkState.NOT_SEEN else 3


def _causes(notes: list[Note]) -> tuple[ReportedFinding, ...]:
    """Return the causes in some notes, each title once: the first certain one, then errors, then warnings.

    Beside a certain cause, only the findings of checks stay. The notes that `why` makes itself have no check code.
    """
    failures = [note.cause for note in notes if note.cause and note.state is LinkState.FAILED]
    causes = [note.cause for note in notes if note.cause]
    # errors come first: a warning can be about a state that is intended
    causes.sort(key=lambda cause: cause.severity < Severity.ERROR)
    if failures:
        check_findings = [cause for cause in causes if cause.code]
        causes = [failures[0], *check_findings]
    first_by_title: dict[str, ReportedFinding] = {}
    for cause in causes:
        first_by_title.setdefault(cause.finding.title, cause)
    return tuple(first_by_title.values())


def _listed_causes(context: RequestContext) -> Iterator[Note]:
    """Yield the causes that errors.toml lists for the error: findings of checks, then settings that are in effect."""
    error = context.error
    for code in error.checks:
        yield from context.finding_notes(
            code, is_sure=code not in error.only_possible, only_errors=code in error.only_errors
        )
    needs = error.needs
    if needs is None:
        return
    # the usual cause holds only if a setting that it needs is set; ``shows`` adds settings only for display
    if in_effect(context, *needs.patterns, changed=needs.changed, named=needs.named):
        settings = in_effect(context, *needs.patterns, *error.shows, changed=needs.changed, named=needs.named)
        yield failed(error.cause, error.advice, settings, is_sure=not error.is_transient)
