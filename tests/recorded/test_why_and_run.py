"""`why` on the recordings of all faults: it knows what `run` knows, and claims no more with less evidence."""

import json

import pytest

from symphony_doctor.model.traits import RequestEffect
from symphony_doctor.workflows import check_selection
from tests.support.program import call
from tests.support.recordings import recording, recordings
from tests.support.weaker_answers import stronger_statements, violations

FAULTS = [
    *(made.bundle("both") for made in recordings("lab")),
    *(bundle for made in recordings("checks") for bundle in sorted(made.folder.glob("[CDJ][LOS]*-found.tar.gz"))),
]
BUCKET = ("--account", "alice", "--bucket", "ext_jobs")


def report_of(*arguments):
    done = call(*arguments, "--json")
    assert done.stdout, done.stderr
    return json.loads(done.stdout)


def names_of(finding):
    """Return the options that name the stream or the consumer of a finding."""
    stream, _, consumer = finding["subject"]["name"].partition(" > ")
    return (
        "--account",
        finding["subject"]["account"],
        "--stream",
        stream,
        *(("--consumer", consumer) if consumer else ()),
    )


def findings_of_streams(bundle):
    """Return one finding of each check that reports a stream or a consumer."""
    findings = report_of("run", "--bundle", bundle)["findings"]
    of_streams = (finding for finding in findings if finding["subject"]["kind"] in {"stream", "consumer"})
    return {finding["code"]: finding for finding in of_streams if finding["severity"] != "info"}


@pytest.mark.extended
def test_a_finding_about_the_named_stream_is_in_the_answer_unless_it_is_only_a_risk():
    checks = check_selection.load_checks(()).checks
    only_risks = {check.code for check in checks if check.traits.affects_requests is RequestEffect.NONE}
    asked = set()
    missed = []
    for bundle in FAULTS:
        for code, finding in findings_of_streams(bundle).items():
            asked.add(code)
            answer = report_of("why", "timeout", *names_of(finding), "--bundle", bundle)
            if (code in {found["code"] for found in answer["findings"]}) == (code in only_risks):
                missed.append((bundle, code))
    assert len(asked) > 15
    assert missed == []


@pytest.mark.parametrize(
    ("fault", "words"),
    [
        ("replica-diverged", BUCKET),
        ("dead-node", ("timeout", *BUCKET)),
        ("missing-jwt", ("10039", "--account", "alice")),
        ("stalled-mirror", ("--account", "alice")),
    ],
)
@pytest.mark.extended
def test_a_dropped_response_only_weakens_the_answer(fault, words):
    count, stronger = violations(("why", *words, "--bundle", recording(f"lab/{fault}").bundle("both")))
    assert count > 20
    assert stronger == {}


def test_the_comparison_notices_a_link_that_is_ruled_out_wrongly():
    broken = report_of("why", *BUCKET, "--bundle", recording("lab/replica-diverged").bundle("both"))
    healthy = report_of("why", *BUCKET, "--bundle", recording("lab/resolver-interval").bundle("both"))
    ruled_out = healthy | {"links": [link | {"state": "passed"} for link in healthy["links"]]}
    assert "rules out stream" in stronger_statements(broken, ruled_out)
    assert any(statement.startswith("fails stream") for statement in stronger_statements(healthy, broken))


def test_a_skipped_check_rules_nothing_out():
    answer = report_of("why", *BUCKET, "--bundle", recording("lab/resolver-interval").bundle("files"))
    assert {link["state"] for link in answer["links"]} == {"not seen"}


PLUGIN = '''
from symphony_doctor.api import Finding, RequestEffect, Severity, Subject, check

API_VERSION = 16


@check("ACME001", name="x", severity=Severity.ERROR, needs=(), link="client", affects_requests=RequestEffect.{})
def always(cluster):
    """A rule of the site is broken."""
    yield Finding("A rule is broken", "", Subject("cluster", "rule"), (), (), ())
'''


@pytest.mark.parametrize(
    ("effect", "fails", "is_shown"), [("CERTAIN", True, True), ("LIKELY", False, True), ("NONE", False, False)]
)
def test_a_plugin_declares_its_link_and_its_effect(tmp_path, monkeypatch, effect, fails, is_shown):
    (tmp_path / "rule.py").write_text(PLUGIN.format(effect))
    installed = check_selection.providers((tmp_path,))
    monkeypatch.setattr(check_selection, "installed_providers", lambda: installed)
    bundle = recording("lab/advertise-copied").bundle("both")
    screen = call("why", "--account", "alice", "--bundle", bundle).stdout
    assert screen.startswith("Why:")
    assert ("The first link that fails: client" in screen, "A rule is broken" in screen) == (fails, is_shown)
