"""Judges the links of a request in their order, and chooses the cause."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from typing import Final

from msgspec import Struct

from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.evidence import Seen, State
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.report import ReportedFinding, Status
from symphony_doctor.model.words import join_names, plural
from symphony_doctor.reports._words import duration
from symphony_doctor.why import access_links, listened_link, stream_links, subject_links
from symphony_doctor.why.copies_link import copies_link
from symphony_doctor.why.entry_link import key_link, object_link
from symphony_doctor.why.full_stream import full_stream
from symphony_doctor.why.log_search import contains
from symphony_doctor.why.settings import in_effect
from symphony_doctor.why.way import LinkState, Note, Way, failed, gaps, possible, unseen

_RECENT, _FIRST_ELECTION = 900.0, 15.0
_OF_SERVERS: Final = (
    "QU001 JS006 ID001 ID002 ID004 CF002 SV009 SV007 SV014 SV008 SV006 QU002 QU004 RT006 RT010 RT011 RT012 JS019"
    " RT009 JS014 JS018 DL"
)


def _servers(way: Way) -> Iterator[Note]:
    """Yield the faults that can delay or fail any request."""
    yield from way.found(_OF_SERVERS, is_sure=False)
    yield from _recent_changes(way) if way.error.is_transient else ()
    yield from gaps((node.name, node.server) for node in way.cluster.nodes)
    codes = {
        each.rstrip("!?")
        for each in f"{_OF_SERVERS} {way.error.checks * way.error.links.startswith('servers')}".split()
    }
    results = Counter(it.status for it in way.report.applicable if it.code in codes or it.code[:2] in codes)
    words = ", ".join(f"{count} {status}" for status, count in results.most_common())
    yield Note(f"checks of nodes and routes: {words}") if results[Status.PASSED] else unseen("check could run")


def _recent_changes(way: Way) -> Iterator[Note]:
    """Yield the restarts and the election of the last minutes, which explain an error that has passed."""
    now, state = way.cluster.observed_at, way.stream and way.stream.state
    first = min((it.state.created_at for it in way.cluster.streams if it.state and it.state.created_at), default=now)
    starts = ((node.name, node.server.value.started_at) for node in way.cluster.nodes if isinstance(node.server, Seen))
    changes = {f"{name} was restarted": at for name, at in starts if at > first}
    if state and state.led_since > state.created_at + _FIRST_ELECTION:
        changes[f"{state.leader} became the leader of {state.config.name}"] = state.led_since
    if recent := [f"{words} {duration(now - at)} ago" for words, at in changes.items() if now - at < _RECENT]:
        fix = f"Let the client retry. {doctor_command('restart')} moves the leaders away before it stops a node"
        yield possible(join_names(recent), fix, "Requests fail until clients have reconnected and leaders are elected.")


def _logs(way: Way) -> Iterator[Note]:
    """Yield the lines that contain an unknown error, and the findings that quote one of them."""
    if way.live.log_lines is None:
        return
    for node in way.cluster.nodes:
        if (lines := way.live.log_lines.get(node.name)) is None:
            yield from gaps([(node.name, node.log)]) or [unseen("text of its log", node.name)]
        elif lines:
            quoting = (
                it
                for it in way.report.findings
                if any(contains(each.actual, way.complaint.error) for each in it.finding.evidence)
            )
            yield from (Note(it.finding.title, "", LinkState.FAILED, it) for it in quoting)
            fix = f"See what happened at that time with {doctor_command('timeline')}"
            yield possible(
                f"The log of {node.name} has this text in {plural(len(lines), 'line')}", fix, f"The last: {lines[-1]}"
            )
        else:
            yield Note("the end of the log does not contain this text", node.name)


LINKS: Final[dict[str, Callable[[Way], Iterator[Note]]]] = {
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
    """A link with its notes, the worst first."""

    name: str
    notes: tuple[Note, ...]

    @property
    def state(self) -> LinkState:
        """Return the worst state of its notes."""
        return self.notes[0].state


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


def answer_to(way: Way) -> Answer:
    """Judge the links that can cause the error; all of them if it is unknown."""
    chosen, links = way.error.links.split(), []
    for name, judge in LINKS.items():
        if not way.error.concerns(name):
            continue
        notes = [*judge(way)]
        if [name] == chosen[:1]:
            # a link is more specific than the checks, unless the error names a rule of the server
            is_rule = way.error.needs and not way.error.is_transient
            notes = [*_of_error(way), *notes] if is_rule else [*notes, *_of_error(way)]
        if name == "stream":
            notes = [*full_stream(way), *notes]
        if notes:
            links.append(Link(name, tuple(sorted(notes, key=lambda it: ([*LinkState].index(it.state), not it.cause)))))
    return Answer(tuple(links), _causes([it for each in links for it in each.notes]))


def _causes(notes: list[Note]) -> tuple[ReportedFinding, ...]:
    """Return the first failure, then other causes. After a failure, only the findings of checks still count."""
    first = [it.cause for it in notes if it.cause and it.state is LinkState.FAILED][:1]
    others = [it.cause for it in notes if it.cause and (it.cause.code or not first)]
    return tuple(alike[0] for alike in by_key((it.finding.title, it) for it in (*first, *others)).values())


def _of_error(way: Way) -> Iterator[Note]:
    error = way.error
    yield from way.found(error.checks)
    if in_effect(way, error.needs):
        yield failed(
            error.cause, error.advice, in_effect(way, f"{error.needs} {error.shows}"), is_sure=not error.is_transient
        )
