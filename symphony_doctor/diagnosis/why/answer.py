"""Judges the links of a request in their order, and chooses the cause."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from typing import Final

from msgspec import Struct

from symphony_doctor.diagnosis.why import access_links, listened_link, stream_links, subject_links
from symphony_doctor.diagnosis.why.context import (
    LinkState,
    Note,
    RequestContext,
    fault_note,
    gap_notes,
    note_that_no,
    possible_cause,
    unchecked_note,
    unseen_note,
)
from symphony_doctor.diagnosis.why.copies_link import copies_link
from symphony_doctor.diagnosis.why.entry_link import key_link, object_link
from symphony_doctor.diagnosis.why.full_stream import full_stream
from symphony_doctor.diagnosis.why.history import past_events
from symphony_doctor.diagnosis.why.library_read import read_link
from symphony_doctor.diagnosis.why.link_checks import checks_of_link, findings_on_path, skipped_checks
from symphony_doctor.diagnosis.why.log_search import contains, searched_phrases
from symphony_doctor.diagnosis.why.log_warnings import warning_notes
from symphony_doctor.diagnosis.why.mirror_link import mirror_link
from symphony_doctor.diagnosis.why.operations import ClientOperation
from symphony_doctor.diagnosis.why.permission_link import permission_link
from symphony_doctor.diagnosis.why.settings.restrictions import Restrictions, restrictions_of
from symphony_doctor.formats.nats.known_errors import known_error
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.evidence import EvidenceState
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.report import CheckStatus, ReportedFinding
from symphony_doctor.model.words import join_names, plural, uncapitalised


def _servers_link(context: RequestContext) -> Iterator[Note]:
    """Yield the faults of nodes and routes that can delay or fail any request, and a count of their checks.

    For a transient error, such as a timeout, also yield the past outages, restarts and elections that can explain
    it.
    """
    yield from context.link_notes("servers")
    if context.error.is_transient:
        yield from past_events(context)
    yield from gap_notes((node.name, node.server) for node in context.cluster.nodes)
    counts = Counter(result.status for result in checks_of_link(context, "servers"))
    if not counts[CheckStatus.PASSED]:
        yield note_that_no("check could run")
        return
    # failed checks are not counted: each is a cause, or about another request
    summary = ", ".join(
        f"{counts[status]} {status}" for status in (CheckStatus.PASSED, CheckStatus.SKIPPED) if counts[status]
    )
    yield Note(f"checks of nodes and routes: {summary}")


def _logs_link(context: RequestContext) -> Iterator[Note]:
    """Yield what the servers' logs show about the request, beginning with their recent warnings about it.

    If the logs were searched for the user's error, also yield the result for each node. A log that contains the
    error gives a possible cause, preceded by the findings whose evidence quotes that error. Otherwise a note says
    that the log lacks the error, or why it could not be read.
    """
    yield from warning_notes(context)
    lines_by_node = context.live.log_lines
    if lines_by_node is None:
        return  # the logs were not searched
    for node in context.cluster.nodes:
        matching_lines = lines_by_node.get(node.name)
        was_log_read = matching_lines is not None
        if matching_lines:
            yield from _findings_quoting_error(context)
            yield _logged_error_note(context, node.name, matching_lines)
        elif was_log_read:
            phrases = join_names([f'"{phrase}"' for phrase in searched_phrases(context.complaint.error)])
            yield Note(f"the end of the log lacks {phrases}", node.name)
        elif log_gaps := gap_notes([(node.name, node.log)]):
            yield from log_gaps
        else:
            yield unseen_note("text of its log", node.name)


def _findings_quoting_error(context: RequestContext) -> Iterator[Note]:
    """Yield as a certain cause each finding whose evidence contains the text of the user's error."""
    for reported in context.report.findings:
        if any(contains(evidence.actual, context.complaint.error) for evidence in reported.finding.evidence):
            yield Note(reported.finding.title, state=LinkState.FAILED, cause=reported)


def _logged_error_note(context: RequestContext, node: str, lines: list[str]) -> Note:
    """Return a note with a possible cause, for the ``lines`` of a node's log that contain the user's error.

    The table of known errors marks an entry ``is_exact`` if its cause holds for every line that matches. If both the
    user's error and the last log line have such an entry, the note names the cause of the log line. Otherwise it
    refers to the timeline.
    """
    error = context.error
    summary = f"The log of {node} has this text in {plural(len(lines), 'line')}"
    logged_error = known_error(lines[-1])
    # Even an exact cause is only possible here (is_sure=False), because the line may not be about the user's request.
    # The same words can have another cause on a route than on the connection of a client
    if error.is_exact and logged_error is not None and logged_error.is_exact:
        detail = f"{summary}. The last: {lines[-1]}"
        return fault_note(logged_error.cause, logged_error.advice, detail, node, is_sure=False)
    fix = f"See what happened at that time with {doctor_command('timeline')}"
    return possible_cause(summary, fix, f"The last: {lines[-1]}")


LINKS: Final[dict[str, Callable[[RequestContext], Iterator[Note]]]] = {
    "account": access_links.account_link,
    "login": access_links.login_link,
    "permission": permission_link,
    "import": subject_links.import_link,
    "subscriber": subject_links.subscriber_link,
    "stream": stream_links.stream_link,
    "mirror": mirror_link,
    "copies": copies_link,
    "key": key_link,
    "object": object_link,
    "consumer": stream_links.consumer_link,
    "read": read_link,
    "client": access_links.client_link,
    "servers": _servers_link,
    "logs": _logs_link,
    "advisories": listened_link.advisories_link,
}


class RequestLink(Struct, frozen=True):
    """A link with its notes, the most important first."""

    name: str
    notes: tuple[Note, ...]

    @property
    def state(self) -> LinkState:
        """Return the worst state of its notes. ``LinkState`` lists the worst first."""
        return min((note.state for note in self.notes), key=list(LinkState).index)

    @property
    def has_cause(self) -> bool:
        """Tell whether the link has failed, or has a possible cause."""
        return any(note.cause for note in self.notes)

    @property
    def shows_no_fault(self) -> bool:
        """Tell whether the link is not ruled out, although the evidence that was seen shows no fault."""
        evidence = (note for note in self.notes if not note.is_setting)
        return self.state is LinkState.NOT_SEEN and any(note.state is LinkState.PASSED for note in evidence)


class WhyAnswer(Struct, frozen=True):
    """The links that apply to a request, and the causes of its failure.

    ``causes`` begin with the cause of the first failed link, if a link has failed.
    """

    links: tuple[RequestLink, ...]
    causes: tuple[ReportedFinding, ...]
    setting: str = ""
    """a sentence on a setting that can explain the first cause, if that is not itself a setting"""
    blames_setting: bool = False
    """the first cause is a setting"""
    asks_to_listen: bool = False
    """the first cause is in the client's request, which `--listen` would show"""
    contradicts_error: bool = False
    """the evidence contradicts the usual cause of the error"""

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
            if any(note.missing and note.missing.state is not EvidenceState.NOT_ASKED for note in link.notes):
                return True
        return False


def answer_to(context: RequestContext) -> WhyAnswer:
    """Judge the links that can cause the user's error, or all if it is unknown, and choose the causes from their notes.

    A link is one thing that the request needs, such as its account or its stream. A note is one piece of evidence
    about a link. The settings that restrict the request, such as limits, are judged first and add their notes.
    """
    restrictions = restrictions_of(context)
    notes_by_link = _judge_links(context, restrictions)
    links = _complete_links(context, notes_by_link)

    all_notes: list[Note] = []
    for link in links:
        all_notes += link.notes
    cause_notes = _ranked_causes(all_notes, restrictions)
    first_cause = cause_notes[0] if cause_notes else None
    return WhyAnswer(
        links=tuple(links),
        causes=tuple(note.cause for note in cause_notes if note.cause),
        setting=_explaining_setting(first_cause, restrictions) if first_cause else "",
        blames_setting=first_cause is not None and first_cause.is_setting,
        # the cause is in the client's own request, which only `--listen` can show
        asks_to_listen=first_cause is not None and first_cause.asks_to_listen,
        # the evidence contradicts the usual cause of the error; for example, the doctor finds a key that was not found
        contradicts_error=restrictions.contradicts_error or _read_contradicts_not_found(context),
    )


def _complete_links(context: RequestContext, notes_by_link: dict[str, list[Note]]) -> list[RequestLink]:
    """Return the links that have notes, in the order of the request, each with its most important note first.

    A link is one thing that the request needs, such as its login or its stream. The report shows it as ruled out if
    all its notes have passed. To prevent that where a doubt remains, this adds an ``unchecked`` note to
    ``notes_by_link`` in three cases: the error is known to come from the link; the doctor's own repetition of the
    request has not cleared the link, or the link has a possible cause or a restricting setting; or checks of the
    link were skipped.
    """
    passed_links = _links_passed_by_doctor(context)
    links = []
    for name in LINKS:
        notes = notes_by_link.get(name)
        if not notes:
            continue
        has_cause_or_setting = any(note.cause or note.is_setting for note in notes)
        if name in _links_of_origin(context):
            # the fault may have passed since the error
            notes.append(unchecked_note("it shows no fault now, but the error comes from this link"))
        elif name not in passed_links or has_cause_or_setting:
            notes.append(unchecked_note("the client's own request was not seen to pass it"))
        notes.extend(skipped_checks(context, name))
        notes.sort(key=_rank)
        links.append(RequestLink(name, tuple(notes)))
    return links


def _judge_links(context: RequestContext, restrictions: Restrictions) -> dict[str, list[Note]]:
    """Return by link name the notes of the links that can cause the user's error.

    Each link first judges itself, and then gets notes from other sources. The first note that fails becomes the answer,
    so the order of the notes matters: a full stream and restricting settings go to the front.
    """
    error = context.error
    notes_by_link = {name: list(judge(context)) for name, judge in LINKS.items() if error.concerns(name)}
    for code in error.checks:  # the checks that can explain this error, according to errors.toml
        # for some checks, a finding is only a possible cause; for others, only errors count and warnings do not
        is_sure = code not in error.only_possible
        findings = context.finding_notes(code, is_sure=is_sure, only_errors=code in error.only_errors)
        notes_by_link[error.first_link] += findings

    # each setting is inserted at the front, so the most certain one must be inserted last
    for name, setting_note in reversed(restrictions.causes):
        notes_by_link[name] = _with_setting_first(notes_by_link.get(name, []), setting_note)
    if "stream" in notes_by_link:
        notes_by_link["stream"] = [*full_stream(context), *notes_by_link["stream"]]

    # last come any further findings that can affect the request, and notes that list settings without blaming one
    _add_other_findings(context, notes_by_link)
    _add_listings_of_settings(context, restrictions, notes_by_link)
    return notes_by_link


def _add_other_findings(context: RequestContext, notes_by_link: dict[str, list[Note]]) -> None:
    """Append each finding that can affect the request to the notes of its link, unless the link has it already."""
    for name, note in findings_on_path(context):
        notes = notes_by_link.setdefault(name, [])
        is_duplicate = any(other.cause is note.cause for other in notes)
        if not is_duplicate:
            notes.append(note)


def _add_listings_of_settings(
    context: RequestContext, restrictions: Restrictions, notes_by_link: dict[str, list[Note]]
) -> None:
    """Append to each relevant link a note that shows the settings of its user, account or stream, and blames none."""
    for name, listing in restrictions.listings:
        if context.error.concerns(name) or name in notes_by_link:
            notes_by_link.setdefault(name, []).append(listing)


def _with_setting_first(notes: list[Note], setting_note: Note) -> list[Note]:
    """Return the notes of a link with a setting in front, because a setting is more specific than its symptoms.

    Only the failures that `fix` can repair stay ahead of the setting.
    """
    repairable_notes = [note for note in notes if note.state is LinkState.FAILED and _has_action(note)]
    other_notes = [note for note in notes if note not in repairable_notes]
    return [*repairable_notes, setting_note, *other_notes]


def _has_action(note: Note) -> bool:
    return note.cause is not None and any(remedy.action for remedy in note.cause.finding.remedies)


def _links_passed_by_doctor(context: RequestContext) -> set[str]:
    """Return the names of the links that are proven to work, because the doctor has repeated the client's operation.

    Most links count only if the doctor had the client's own credentials (``--as``). The doctor never repeats a
    write, so a successful read proves something only if the complaint is about a read.
    """
    live = context.live
    # these two links are judged by real gets, with any login
    links = {"key", "copies"}
    if live.user is None:
        return links
    links.add("login")

    has_responses = bool(live.reads) and all(read.has_succeeded or read.is_not_found for read in live.reads)
    if has_responses and context.operations == {ClientOperation.GET}:
        links.add("permission")
        # If the user has quoted an error, the read has failed before, so one success does not clear these links.
        if live.reads[-1].has_succeeded and not context.complaint.error:
            links |= {"account", "import", "subscriber", "stream", "read", "servers"}
    return links


def _read_contradicts_not_found(context: RequestContext) -> bool:
    """Tell whether the error is that a stream, a consumer or a key was not found, and the doctor's read finds it.

    The doctor can read a key or a consumer only if the complaint names it.
    """
    reads = context.live.reads
    is_not_found_error = context.error.is_routine and "not found" in context.error.example
    lacks_key_name = context.operations == {ClientOperation.GET} and not context.complaint.entry
    lacks_consumer_name = context.error.first_link == "consumer" and not context.complaint.consumer
    if not is_not_found_error or lacks_key_name or lacks_consumer_name:
        return False
    return bool(reads) and reads[-1].has_succeeded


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

    The order: certain causes, possible causes, evidence that could not be read, evidence without a fault, the things
    that were not examined, and last the settings that restrict the request.
    """
    if note.cause is not None:
        return 0 if note.state is LinkState.FAILED else 1
    if note.is_setting:
        return 5
    is_unrequested = note.missing is not None and note.missing.state is EvidenceState.NOT_ASKED
    if note.is_unchecked or is_unrequested:
        return 4
    return 2 if note.state is LinkState.NOT_SEEN else 3


def _ranked_causes(notes: list[Note], restrictions: Restrictions) -> list[Note]:
    """Return the notes that name a cause, the most important first, and each title only once.

    Errors come first, then settings, then other warnings. But if a note has failed its link, the first such note is
    the answer. Only the findings of checks then follow it, and the causes that `why` merely infers are dropped.
    """
    causes = [note for _, note in restrictions.causes]
    causes += [note for note in notes if note.cause and not note.is_setting]
    causes.sort(key=_cause_order)
    first_failure = _first_failure(notes)
    if first_failure is None:
        return _unique_by_title(causes)
    return _unique_by_title([first_failure, *filter(_is_finding_of_check, causes)])


def _first_failure(notes: list[Note]) -> Note | None:
    """Return the first note that fails its link and names a cause."""
    return next((note for note in notes if note.cause and note.state is LinkState.FAILED), None)


def _is_finding_of_check(note: Note) -> bool:
    """Tell whether a note's cause comes from a check. A cause that `why` infers itself has no check code."""
    return note.cause is not None and bool(note.cause.code)


def _unique_by_title(notes: list[Note]) -> list[Note]:
    first_by_title: dict[str, Note] = {}
    for note in notes:
        first_by_title.setdefault(note.text, note)
    return list(first_by_title.values())


def _cause_order(note: Note) -> tuple[bool, bool]:
    """Return a sort key that puts errors before warnings, and then observed causes before inferred ones."""
    # a warning can be about a state that is intended
    is_warning = note.cause is None or note.cause.severity < Severity.ERROR
    # a field of a request that was not seen is only inferred from the error
    is_inferred = note.asks_to_listen
    return is_warning, is_inferred


def _explaining_setting(first_cause: Note, restrictions: Restrictions) -> str:
    """Return a sentence on the settings that may lie behind the first cause of the answer; empty if there are none.

    A setting that certainly fails the request is stated as a fact. Otherwise up to two are named as possible
    reasons. Nothing is said if the first cause is itself a setting, or is a certain fault outside the request, such
    as a node that is down, which these settings cannot explain.
    """
    if first_cause.is_setting or first_cause.cause is None:
        return ""
    setting_notes = [note for _, note in restrictions.causes]
    if not setting_notes:
        return ""
    likeliest_setting = setting_notes[0]
    if likeliest_setting.state is LinkState.FAILED:
        return f"{likeliest_setting.text}."

    is_about_request = first_cause.cause.finding.subject.kind in {"request", "account", "stream", "consumer"}
    if first_cause.state is LinkState.FAILED and not is_about_request:
        return ""
    reasons = list(dict.fromkeys(uncapitalised(note.text) for note in setting_notes))
    return f"A possible reason: {'. Another: '.join(reasons[:2])}."
