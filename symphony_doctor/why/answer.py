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
from symphony_doctor.model.lookup import by_key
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

_OF_SERVERS: Final = (
    "QU001",
    "JS006",
    "ID001",
    "ID002",
    "ID004",
    "CF002",
    "SV009",
    "SV007",
    "SV014",
    "SV008",
    "SV006",
    "QU002",
    "QU004",
    "RT006",
    "RT010",
    "RT011",
    "RT012",
    "JS019",
    "RT009",
    "JS014",
    "JS018",
    "DL",
)


def _servers(context: RequestContext) -> Iterator[Note]:
    """Yield the faults that can delay or fail any request."""
    yield from context.finding_notes(*_OF_SERVERS, is_sure=False)
    if context.error.is_transient:
        yield from past_events(context)
    yield from gaps((node.name, node.server) for node in context.cluster.nodes)
    results = Counter(result.status for result in checks_of_link(context, "servers"))
    # a failed check is a cause, or about another request
    words = ", ".join(f"{results[status]} {status}" for status in (Status.PASSED, Status.SKIPPED) if results[status])
    yield Note(f"checks of nodes and routes: {words}") if results[Status.PASSED] else unseen("check could run")


def _logs(context: RequestContext) -> Iterator[Note]:
    """Yield the lines that contain the error, and the findings that quote one of them."""
    if context.live.log_lines is None:
        return
    for node in context.cluster.nodes:
        if (lines := context.live.log_lines.get(node.name)) is None:
            yield from gaps([(node.name, node.log)]) or [unseen("text of its log", node.name)]
        elif lines:
            quoting = (
                it
                for it in context.report.findings
                if any(contains(each.actual, context.complaint.error) for each in it.finding.evidence)
            )
            yield from (Note(it.finding.title, "", LinkState.FAILED, it) for it in quoting)
            yield _logged(context, node.name, lines)
        else:
            phrases = join_names([f'"{phrase}"' for phrase in searched_phrases(context.complaint.error)])
            yield Note(f"the end of the log lacks {phrases}", node.name)


def _logged(context: RequestContext, node: str, lines: list[str]) -> Note:
    found = f"The log of {node} has this text in {plural(len(lines), 'line')}"
    if context.error.is_exact and known_error(lines[-1]) == context.error:
        return failed(context.error.cause, context.error.advice, f"{found}. The last: {lines[-1]}", node, is_sure=False)
    return possible(
        found, f"See what happened at that time with {doctor_command('timeline')}", f"The last: {lines[-1]}"
    )


LINKS: Final[dict[str, Callable[[RequestContext], Iterator[Note]]]] = {
    "account": access_links.account,
    "login": access_links.login,
    "permission": access_links.permission,
    "import": subject_links.imports,
    "subscriber": subject_links.subscriber,
    "stream": stream_links.stream,
    "mirror": stream_links.mirror,
    "copies": copies_link,
    "key": key_link,
    "object": object_link,
    "consumer": stream_links.consumer,
    "client": access_links.client,
    "servers": _servers,
    "logs": _logs,
    "advisories": listened_link.advisories,
}


class Link(Struct, frozen=True):
    """A link with its notes, the most telling first."""

    name: str
    notes: tuple[Note, ...]

    @property
    def state(self) -> LinkState:
        """Return the worst state of its notes."""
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
        return next((each.name for each in self.links if each.state is LinkState.FAILED), None)

    @property
    def is_unproven(self) -> bool:
        """Tell whether evidence that was requested is missing."""
        return any(it.missing and it.missing.state is not State.NOT_ASKED for each in self.links for it in each.notes)


def answer_to(context: RequestContext) -> Answer:
    """Judge the links that can cause the error; all of them if it is unknown."""
    notes_of = {name: list(judge(context)) for name, judge in LINKS.items() if context.error.concerns(name)}
    if name := context.error.first_link:
        # a link is more specific than the checks, unless the error names a rule of the server
        is_rule = context.error.needs and not context.error.is_transient
        notes_of[name] = [*_of_error(context), *notes_of[name]] if is_rule else [*notes_of[name], *_of_error(context)]
    if "stream" in notes_of:
        notes_of["stream"] = [*full_stream(context), *notes_of["stream"]]
    for name, note in findings_on_path(context):
        notes = notes_of.setdefault(name, [])
        if all(other.cause is not note.cause for other in notes):
            notes.append(note)
    for name in _links_of_origin(context):
        if notes_of.get(name):
            notes_of[name].append(unchecked("it shows no fault now, but the error comes from this link"))
    for name, notes in notes_of.items():
        notes.extend(skipped_checks(context, name) if notes else ())
    links = tuple(Link(name, tuple(sorted(notes_of[name], key=_rank))) for name in LINKS if notes_of.get(name))
    return Answer(links, _causes([note for link in links for note in link.notes]))


def _links_of_origin(context: RequestContext) -> list[str]:
    """Return the links that the error is about. Their present state cannot rule them out."""
    error = context.error
    if not error.cause or error.is_transient:
        return []
    if error.first_link == "stream":
        return ["stream", "key", "object"]
    return [error.first_link]


def _rank(note: Note) -> int:
    """Order the notes of a link: failures, possible causes, failed requests, evidence, and what was not requested."""
    if note.cause is not None:
        return 0 if note.state is LinkState.FAILED else 1
    if note.is_unchecked or (note.missing is not None and note.missing.state is State.NOT_ASKED):
        return 4
    return 2 if note.state is LinkState.NOT_SEEN else 3


def _causes(notes: list[Note]) -> tuple[ReportedFinding, ...]:
    """Return the first failure, then other causes. After a failure, only the findings of checks still count."""
    first = [note.cause for note in notes if note.cause and note.state is LinkState.FAILED][:1]
    others = [note.cause for note in notes if note.cause and (note.cause.code or not first)]
    # an error that a check has found is more likely than a state that can be intended
    others.sort(key=lambda cause: cause.severity < Severity.ERROR)
    return tuple(alike[0] for alike in by_key((cause.finding.title, cause) for cause in (*first, *others)).values())


def _of_error(context: RequestContext) -> Iterator[Note]:
    """Yield the causes that errors.toml lists for the error: findings of checks, then settings that are in effect."""
    error = context.error
    for code in error.checks:
        yield from context.finding_notes(
            code, is_sure=code not in error.only_possible, only_errors=code in error.only_errors
        )
    needs = error.needs
    if needs is None:
        return
    if in_effect(context, *needs.patterns, changed=needs.changed, named=needs.named):
        settings = in_effect(context, *needs.patterns, *error.shows, changed=needs.changed, named=needs.named)
        yield failed(error.cause, error.advice, settings, is_sure=not error.is_transient)
