"""A report calls a cluster healthy only if the replicas of all its streams were compared."""

import re

import pytest
from msgspec.structs import replace

from symphony_doctor.diagnosis.engine.uncompared import uncompared_streams
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.stored_copy import StoredCopies, StoredCopy
from symphony_doctor.output.reports import FORMATS
from symphony_doctor.testing import changed, healthy

from .operators import Operator

WORDED_FORMATS = ("terminal", "markdown", "paste", "nagios", "html")


def report_of(view):
    return Operator("../healthy/hosts", view).report


@pytest.mark.parametrize("name", WORDED_FORMATS)
def test_the_verdict_says_what_was_compared(name):
    text = FORMATS[name](report_of("system-account-ssh"))
    assert "Healthy: " in text
    assert "Replicas were compared by message count only" in text


@pytest.mark.parametrize("name", WORDED_FORMATS)
def test_one_stream_that_was_not_compared_takes_the_word_away(name):
    report = report_of("system-account-ssh")
    report = replace(report, overview=replace(report.overview, uncompared=("ORDERS",)))
    text = " ".join(FORMATS[name](report).split())
    assert not re.search(r"Healthy|headline healthy", text)
    assert "Replicas of ORDERS were not compared" in text
    assert report.is_healthy  # which decides the exit status


@pytest.mark.parametrize(("view", "value"), [("system-account-ssh", 1), ("symphony-seed-any-node", 0)])
def test_the_metrics_tell_whether_the_replicas_were_compared(view, value):
    assert re.search(
        rf"^symphony_doctor_replicas_compared\S+ {value}", FORMATS["prometheus"](report_of(view)), re.MULTILINE
    )


def test_the_servers_or_the_stores_must_show_every_replica():
    cluster = healthy()
    assert uncompared_streams(cluster) == ()
    stored = [stream for stream in cluster.streams if stream.config.is_file]
    cluster = changed(cluster, "node3", jetstream=Missing.of(Reason.NO_CREDENTIALS))
    copies = StoredCopies((), counted=tuple(StoredCopy(stream.account, stream.name) for stream in stored))
    for node in cluster.nodes:
        assert set(uncompared_streams(cluster)) == {stream.name for stream in stored}
        cluster = changed(cluster, node.name, stored_copies=Seen(copies, "/store"))
    assert uncompared_streams(cluster) == ()
