"""The names, headers and traces that `why` reads about a key or an object."""

import math

import pytest

from symphony_doctor.why.complaint import Complaint
from symphony_doctor.why.responder import TraceEvent, TraceReport, TraceServer, responder_in
from symphony_doctor.why.stream_reader import ttl_seconds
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
