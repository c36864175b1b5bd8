"""Asks `why` again with one response dropped at a time, and lists the answers that do not only get weaker."""

import json
import re
from unittest.mock import patch

from msgspec.structs import replace

from symphony_doctor.diagnosis.probe import login
from symphony_doctor.diagnosis.probe.client import Client, StepError
from symphony_doctor.diagnosis.why import inquiry
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.jetstream import StreamListing
from symphony_doctor.sources.observation import SYSTEM_ANSWERS, NodeFiles, ResolverPack, ServerAnswers
from symphony_doctor.workflows import second_sample
from tests.plugins.draws import some_of
from tests.support.program import call

_DRAWN_DROPS = 2
"""For each question, of its pieces of evidence and of its requests."""
_TIMED_OUT = Missing.of(Reason.REQUEST_TIMED_OUT, "the server")
_DENIED = Missing.of(Reason.PERMISSION_DENIED, "the file")
_FIELDS = {
    ServerAnswers: (*SYSTEM_ANSWERS, "ping"),
    StreamListing: ("streams",),
    ResolverPack: ResolverPack.__struct_fields__,
    NodeFiles: ("account_files", "stream_directories", "store", "log"),
}
_DENIAL = re.compile(r"(?i)\b(no|not|never|none|normal|only|without|lacks?)\b")
_ADMISSION = re.compile(r"\bnot (seen|shown|traced|read)\b")


class _Run:
    """One run of `why` on a fixed diagnosis, in which the requests that are ``dropped`` time out."""

    def __init__(self, arguments, snapshot=None, dropped=()):
        self.snapshot = snapshot
        self.requests = {}
        self._dropped = dropped
        gather = second_sample.gather

        async def gather_once(*given):
            self.snapshot = self.snapshot or await gather(*given)
            return self.snapshot

        async def do_not_wait(*_):
            return False

        with (
            patch.object(second_sample, "gather", gather_once),
            patch.object(second_sample.Sampler, "_pause", do_not_wait),
            patch.object(login, "wait_for_logout", do_not_wait),
            patch.object(inquiry, "_LOADING", 0.0),
            patch.object(Client, "request", self._dropping(Client.request)),
            patch.object(Client, "trace", self._dropping(Client.trace)),
        ):
            done = call(*arguments, "--json")
        assert done.stdout, done.stderr
        self.answer = json.loads(done.stdout)

    def _dropping(self, send):
        async def send_or_drop(client, subject, *more, **options):
            body = more[0] if more and isinstance(more[0], bytes) else b""
            request = (client._channel.endpoint.url, subject, body)
            self.requests[request] = None
            if request in self._dropped:
                raise StepError(Missing.of(Reason.TIMED_OUT, detail="without a response"), is_fault=True)
            return await send(client, subject, *more, **options)

        return send_or_drop


def _without(snapshot, places):
    """Return the snapshot without some pieces of evidence, each given by its observation's index and its field."""
    observations = list(snapshot.observations)
    for index, field in places:
        observation = observations[index]
        changes = {field: _DENIED if isinstance(observation, NodeFiles) else _TIMED_OUT}
        if isinstance(observation, StreamListing):
            changes["unanswered"] = ()
        observations[index] = replace(observation, **changes)
    return replace(snapshot, observations=tuple(observations))


def _groups(items, kind_of):
    """Return each item alone, and all items of each kind together."""
    kinds = {}
    for item in items:
        kinds.setdefault(kind_of(item), []).append(item)
    return [*([item] for item in items), *(group for group in kinds.values() if len(group) > 1)]


def _partial_answers(arguments, full):
    places = [
        (index, field)
        for index, observation in enumerate(full.snapshot.observations)
        for field in _FIELDS.get(type(observation), ())
        if isinstance(getattr(observation, field), Seen)
    ]
    for group in some_of(_groups(places, lambda place: place[1]), _DRAWN_DROPS):
        yield group, _Run(arguments, _without(full.snapshot, group)).answer
    requests = _groups(list(full.requests), lambda request: (request[1].rpartition(".")[2], request[2]))
    for group in some_of(requests, _DRAWN_DROPS):
        yield group, _Run(arguments, full.snapshot, group).answer


def _without_numbers(text):
    return re.sub(r"[0-9.,]*[0-9]", "", text)


def _causes(answer):
    """Return the causes by their check, or by their title if they have none."""
    return {finding["code"] or _without_numbers(finding["title"]) for finding in answer["findings"]}


def _blamed_links(answer):
    titles = {finding["title"] for finding in answer["findings"]}
    return {
        link["name"]
        for link in answer["links"]
        if link["state"] == "failed" or any(note["text"] in titles for note in link["evidence"])
    }


def _notes(answer, state):
    notes = ((link["name"], note) for link in answer["links"] for note in link["evidence"])
    return {(name, _without_numbers(note["text"])) for name, note in notes if note["state"] == state}


def stronger_statements(full, partial):
    """Yield what an answer with less evidence claims beyond the full one."""
    states = {link["name"]: link["state"] for link in full["links"]}
    blamed = _blamed_links(full)
    blamed_now = _blamed_links(partial)
    for link in partial["links"]:
        name = link["name"]
        if link["state"] == "passed" and name not in blamed_now and (name in blamed or states.get(name) == "not seen"):
            yield f"rules out {name}"
        if link["state"] == "failed" and name not in blamed:
            yield f"fails {name}: {link['evidence'][0]['text']}"
    said = {text for _, text in _notes(full, "passed") | _notes(full, "failed")}
    titles = {_without_numbers(finding["title"]) for finding in partial["findings"] if finding["code"]}
    for name, text in _notes(partial, "passed") | _notes(partial, "failed"):
        if name in states and _DENIAL.search(text) and not _ADMISSION.search(text) and text not in said | titles:
            yield f"denies in {name}: {text}"
    if not full["findings"]:
        yield from (f"blames {cause}" for cause in _causes(partial))


def violations(arguments):
    """Return the number of answers with a dropped response, and what they claim beyond the full answer."""
    full = _Run(arguments)
    partial_answers = list(_partial_answers(arguments, full))
    # the followers of a new stream begin to answer gets only after some seconds, so the full answer can improve
    later = _Run(arguments, full.snapshot)
    found = {}
    for dropped, answer in partial_answers:
        for statement in set(stronger_statements(full.answer, answer)) & set(stronger_statements(later.answer, answer)):
            found.setdefault(statement, dropped)
    return len(partial_answers), found
