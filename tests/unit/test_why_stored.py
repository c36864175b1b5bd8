"""The names, headers and traces that `why` reads about a key or an object."""

import math
from datetime import UTC, datetime

import pytest
from msgspec.structs import replace

from symphony_doctor.diagnosis.why.complaint import Complaint
from symphony_doctor.diagnosis.why.context import RequestContext
from symphony_doctor.diagnosis.why.entry_link import key_link
from symphony_doctor.diagnosis.why.full_stream import filling_of
from symphony_doctor.diagnosis.why.responder import TraceEvent, TraceReport, TraceServer, responder_in
from symphony_doctor.diagnosis.why.responses import LiveEvidence
from symphony_doctor.diagnosis.why.stored import (
    BucketEntry,
    Contents,
    InfoConfig,
    InfoState,
    Revision,
    StreamInfoWithSubjects,
)
from symphony_doctor.diagnosis.why.stream_reader import ttl_seconds
from symphony_doctor.formats.nats.known_errors import KnownError
from symphony_doctor.model.evidence import NOT_ASKED, Seen
from symphony_doctor.model.timing import NANOSECONDS
from symphony_doctor.testing.healthy import healthy
from symphony_doctor.testing.parts import stream_state
from tests.support.program import doctor


@pytest.mark.parametrize(
    ("text", "key", "name"),
    [
        ("$KV.jobs.eu.17", "eu.17", ""),
        ("no responders on $JS.API.DIRECT.GET.KV_jobs.$KV.jobs.a/b=c.", "a/b=c", ""),
        ('key not found: bucket "jobs", key "eu.17"', "eu.17", ""),
        ("get failed bucket=jobs key=eu.17 err=timeout", "eu.17", ""),
        ("$O.files.M.eWVhciAxLnBkZg==", "", "year 1.pdf"),
        ("bucket 'files': object 'year 1.pdf': object not found", "", "year 1.pdf"),
        ("$KV.jobs.eu.>", "", ""),
        ("$KV.jobs.eu.*.open", "", ""),
        ("$O.files.C.aborted", "", ""),
        ('bucket "jobs": key not found', "", ""),
        ('bucket "jobs": api key="hunter2"', "", ""),
        ('unknown key "colour"', "", ""),
    ],
)
def test_a_text_names_a_key_or_an_object(text, key, name):
    complaint = Complaint().with_names_in(text)
    assert (complaint.key, complaint.object) == (key, name)


@pytest.mark.quick_cases(1)
@pytest.mark.parametrize(
    ("words", "error"),
    [
        (("--key", "a"), "needs its bucket"),
        (("--stream", "ORDERS", "--object", "a"), "needs its bucket"),
        (("--bucket", "jobs", "--key", "eu.*"), "without wildcards"),
        (("--bucket", "jobs", "--key", ""), "not a valid key"),
        (("--bucket", "jobs", "--key", "a", "--object", "a"), "not both"),
    ],
)
def test_bad_names_are_refused(words, error):
    done = doctor("why", *words)
    assert done.status == 2
    assert error in done.err


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("90", 90),
        ("1h30m", 5400),
        ("1m0s", 60),
        ("2500ms", 2),
        ("1.5h", 5400),
        ("Never", math.inf),
        ("soon", 0),
        ("", 0),
    ],
)
def test_a_ttl_is_read_as_the_server_does(text, seconds):
    assert ttl_seconds(text) == seconds


def report(server, entered_by, *receivers):
    """The kind of a client is 0, and that of a route 1."""
    events = (TraceEvent("in", entered_by), *(TraceEvent("eg", kind) for kind in receivers))
    return TraceReport(TraceServer(server), receivers.count(1), events)


@pytest.mark.parametrize(
    ("reports", "responder"),
    [
        ([report("a", 0)], "a"),
        ([report("b", 1), report("a", 0, 1)], "b"),
        ([report("a", 0, 1, 1), report("b", 1, 0), report("c", 1)], "c"),
        ([report("a", 0, 1), report("b", 1, 0)], ""),
        ([report("a", 0, 1)], ""),
        ([report("b", 1)], ""),
    ],
)
def test_the_responder_is_named_only_if_the_trace_proves_it(reports, responder):
    assert responder_in(reports) == responder


def way_with(**evidence):
    complaint = Complaint(account="A", stream="KV_jobs", key="job")
    return RequestContext(complaint, KnownError(), healthy(), None, LiveEvidence(NOT_ASKED, **evidence))


def causes_of_key(last, **config):
    """The server's clock shows 1,000 s."""
    info = StreamInfoWithSubjects(InfoConfig(**config), InfoState(), datetime.fromtimestamp(1000, UTC))
    entry = BucketEntry("KV_jobs", Seen(info, ""), Seen(last, ""), revisions=1)
    return [note.text for note in key_link(way_with(entry=entry)) if note.cause]


@pytest.mark.parametrize(
    ("ttl", "config", "is_overdue"),
    [
        (0, {"max_age": 40 * NANOSECONDS}, True),
        (40, {"allow_msg_ttl": True}, True),
        (0, {"max_age": 95 * NANOSECONDS}, False),
        (math.inf, {"max_age": 40 * NANOSECONDS, "allow_msg_ttl": True}, False),
        (40, {"allow_msg_ttl": True, "subject_delete_marker_ttl": 300 * NANOSECONDS}, False),
        (0, {}, False),
    ],
)
def test_a_value_that_was_written_100_seconds_ago(ttl, config, is_overdue):
    causes = causes_of_key(Revision("$KV.jobs.job", 1, 900, 1, ttl=ttl), **config)
    assert causes == (["The key job should have expired 60 s ago"] if is_overdue else [])


def test_a_key_that_is_listed_and_unreadable_is_not_called_absent():
    assert causes_of_key(None) == ["KV_jobs lists key job, but a get finds no message"]


@pytest.mark.parametrize(
    ("age", "is_complete", "has_purge"), [(3600, True, True), (5, True, False), (3600, False, False)]
)
def test_only_chunks_that_are_old_and_surely_orphaned_get_a_purge(age, is_complete, has_purge):
    contents = Contents(1, Seen({"$O.files.C.aborted": 3}, ""), has_all_descriptions=is_complete)
    context = way_with(contents=replace(contents, orphan_age=age))
    fix = filling_of(context, stream_state("OBJ_files", "A", ["node1"]), "max_bytes").fix
    assert ("nats stream purge OBJ_files --subject '$O.files.C.aborted'" in fix) == has_purge


@pytest.mark.parametrize("subject", ["$O.files.C.>", "$O.files.C.*"])
def test_chunks_on_a_subject_with_a_wildcard_get_no_purge(subject):
    assert Contents(1, Seen({subject: 3}, ""), has_all_descriptions=True).orphaned_chunks() == {}
