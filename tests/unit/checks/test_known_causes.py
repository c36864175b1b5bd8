"""SV019 and LG005: refused logins and repeated log lines get their cause from the table of errors."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.formats.nats.known_errors import exact_error, known_errors
from symphony_doctor.model.access import RefusedLogin
from symphony_doctor.model.cluster import ONE_SAMPLE, Cluster
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.server import Health
from symphony_doctor.sources.nats.refusals import stated_refusal
from symphony_doctor.testing import USER, changed, healthy, installed_checks

from .judging import only, silent, with_log

SERVER_FULL = "maximum connections exceeded"
ACCOUNT_FULL = "maximum account active connections exceeded"
DAMAGED = f"[ERR] JetStream failed to store a msg on stream '{USER} > KV_jobs': malformed or corrupt message"


def refusing(error: str, *names: str, is_accepted_elsewhere: bool = False) -> Cluster:
    """Return a cluster without the system account, in which some nodes respond to a login with an error."""
    refusal = stated_refusal(f"-ERR '{error}'\r\n", "host:4222") or Missing.of(Reason.IDENTITY_REFUSED)
    cluster = healthy()
    for node in cluster.nodes:
        cluster = changed(cluster, node.name, server=Missing.of(Reason.NO_CREDENTIALS))
    logins = (RefusedLogin(name, USER, refusal, is_accepted_elsewhere) for name in names)
    return replace(cluster, refused_logins=tuple(logins))


def test_sv019_absent() -> None:
    """All logins succeed."""
    assert silent("SV019", healthy())


def test_one_full_server_is_named_with_a_remedy_that_needs_no_login() -> None:
    finding = only("SV019", refusing(SERVER_FULL, "node2", is_accepted_elsewhere=True))
    assert (finding.title, finding.severity) == (f"node2 refuses new clients: {SERVER_FULL}", Severity.ERROR)
    assert "ss -tn state established sport :4222" in finding.remedies[0].lines
    assert "raise max_connections" in finding.remedies[1].title


def test_a_full_server_that_expects_tls_first_refuses_in_place_of_its_greeting() -> None:
    greeting = stated_refusal(f"-ERR '{SERVER_FULL}'\r\n", "node3:4222")
    assert only("SV019", changed(refusing(SERVER_FULL), "node3", greeting=greeting)).nodes == ("node3",)


def test_sv019_near_miss_the_doctor_took_the_last_connection_of_an_account() -> None:
    """An account with one free connection lets the doctor in on one node, and refuses it on the others."""
    assert silent("SV019", refusing(ACCOUNT_FULL, "node2", "node3", is_accepted_elsewhere=True))


@pytest.mark.parametrize("error", [SERVER_FULL, ACCOUNT_FULL])
def test_limits_are_left_to_the_checks_that_have_the_numbers(error: str) -> None:
    server = replace(healthy().nodes[1].server.get(), account_connections=())
    assert silent("SV019", changed(refusing(error, "node2"), "node2", server=Seen(server, "VARZ")))


@pytest.mark.parametrize(
    ("error", "severity", "words"),
    [
        (ACCOUNT_FULL, Severity.ERROR, "as its JWT allows"),
        ("Authentication Timeout", Severity.WARNING, "did not send its login in time"),
        ("maximum control line exceeded", Severity.WARNING, "max_control_line"),
        ("Connection throttling is active. Please try again later.", Severity.WARNING, "connection_rate_limit"),
        ("Failed Account Registration", Severity.WARNING, "does not know the cause"),
        ("Authorization Violation", Severity.INFO, "another JWT"),
    ],
)
def test_each_refusal_has_its_cause(error: str, severity: Severity, words: str) -> None:
    finding = only("SV019", refusing(error, "node1", "node2", "node3"))
    assert (finding.severity, finding.nodes) == (severity, ("node1", "node2", "node3"))
    assert words in finding.detail


@pytest.mark.parametrize("line", ["-ERR 'User Authentication Revoked'", "nats: unexpected EOF", "PING\r\n", ""])
def test_rejected_credentials_and_other_lines_state_no_refusal(line: str) -> None:
    assert stated_refusal(line, "host:4222") is None


def test_each_exact_entry_is_reached_and_names_symptoms_that_exist() -> None:
    codes = {check.code for check in installed_checks()}
    for error in known_errors():
        assert (exact_error(error.example) is error) == error.is_exact, error.example
        assert codes.issuperset(error.symptoms)


@pytest.mark.parametrize(
    "message",
    [
        "Failed to flush pending data for 'A > ORDERS' [S-R3F-abcdefgh]: i/o timeout",
        "Catchup for stream 'A > ORDERS' errored, bad message: unknown",
        'Authorization callout user "maximum connections exceeded" not valid',
        "Stream update failed for 'A > maximum_connections_exceeded': unknown",
        "Client Error 'Corrupt WAL'",
    ],
)
def test_a_vague_word_or_the_text_of_a_tenant_gives_no_cause(message: str) -> None:
    assert exact_error(message) is None


def repeating(line: str) -> Cluster:
    return with_log(healthy(), *((ago, line) for ago in range(120, -1, -2)), node="node2")


def test_a_repeated_line_has_its_cause_and_its_remedy() -> None:
    finding = only("LG005", repeating("[ERR] 10.0.0.9:7422 - lid:7 - Leafnode Error 'Authorization Violation'"))
    assert finding.detail.startswith("The remote server refused the credentials")
    assert finding.remedies[0].title.startswith("Give that remote current credentials")


@pytest.mark.parametrize(("line", "roots"), [(DAMAGED, ["LG005"]), ("[ERR] Something new went wrong", ["SV004"])])
def test_symptoms_fold_under_a_known_line_only(line: str, roots: list[str]) -> None:
    unhealthy = Seen(Health(ok=False, problems=("stream is not current",)), "HEALTHZ")
    cluster = replace(changed(repeating(line), "node2", health=unhealthy), earlier=ONE_SAMPLE)
    cluster = replace(cluster, earlier=Seen(cluster, "an earlier sample"))
    report = diagnose(installed_checks(), cluster)
    assert [found.code for found in report.roots] == roots
    assert report.roots[0].severity is Severity.ERROR
    assert "SV004" in {found.code for found in report.findings}
