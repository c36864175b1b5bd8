"""The errors that `why` knows, and the names that it takes from them."""

import pytest

from symphony_doctor.diagnosis.why.answer import LINKS
from symphony_doctor.diagnosis.why.complaint import Complaint
from symphony_doctor.formats.nats.known_errors import known_error, known_errors
from symphony_doctor.model.check import is_of_family
from symphony_doctor.workflows.check_selection import load_checks
from tests.support.program import call

KEY = "A" + "B" * 55


@pytest.mark.quick_cases(20)
@pytest.mark.parametrize("error", known_errors(), ids=lambda each: each.example)
def test_each_entry_is_reached_and_names_what_exists(error):
    assert {known_error(str(each)) for each in (error.example, *error.codes)} == {error}
    assert set() < set(error.links) <= LINKS.keys()
    codes = [each.code for each in load_checks(()).checks]
    assert all(any(is_of_family(code, each) for code in codes) for each in error.checks)
    assert {*error.only_possible, *error.only_errors} <= set(error.checks)


@pytest.mark.parametrize(
    ("text", "like"),
    [
        ("nats.errors.NoRespondersError", "no responders"),
        ("NatsError: 503", "no responders"),
        ("NatsError: AUTHORIZATION_VIOLATION", "authorization violation"),
        ("io.nats.client.JetStreamApiException: whatever [10058]", "10058"),
        ('{"code":503,"err_code":10039}', "10039"),
        ("[10039] 2026/01/01 00:00:00 [ERR] 10.0.0.1:10008 - cid:10059 - Slow Consumer Detected", "slow consumer"),
        ("Jan 01 00:00:00 host symphony[7]: [10039] 2026/01/01 [ERR] Slow Consumer Detected", "slow consumer"),
        ("dial tcp 10.0.0.1:4222: connect: no route to host", "no servers"),
        ("router: cannot update route: nats: no responders available for request", "no responders"),
        ('request to "certificate.renew" failed: nats: timeout', "timeout"),
        ("failed to get bucket certificate: nats: bucket not found", "10059"),
        ("publish to quorum.vote: nats: no responders available for request", "no responders"),
    ],
)
def test_the_spellings_of_clients(text, like):
    assert known_error(text) is known_error(like) is not None


@pytest.mark.parametrize(
    ("text", "names"),
    [
        (f"JetStream cluster consumer '{KEY} > A > b' has NO quorum", {"account": KEY, "stream": "A", "consumer": "b"}),
        ('Permissions Violation for Subscription to "a.>"', {"subject": "a.>"}),
        ("no responders: '$KV.jobs.a'", {"subject": "$KV.jobs.a", "bucket": "jobs", "key": "a"}),
        ("timeout on $JS.API.CONSUMER.MSG.NEXT.ORDERS.w", {"stream": "ORDERS", "consumer": "w"}),
        ("failed to create KV jobs: context deadline exceeded", {"bucket": "jobs"}),
        (
            'msg="failed to create KV" bucket=jobs account="a@example.com"',
            {"bucket": "jobs", "account": "a@example.com"},
        ),
        ("failed to create KV … context deadline exceeded", {}),
        ("could not publish to stream: nats: timeout", {}),
        ("nats: stream not found", {}),
        ("JS.other.API.STREAM.INFO.KV_theirs", {}),
        ("description='jetstream not enabled for account'", {}),
    ],
)
def test_names_in_an_error(text, names):
    assert Complaint().with_names_in(text) == Complaint(**names)


def test_given_names_stay():
    assert Complaint(bucket="mine").with_names_in("KV_other $KV.other.a") == Complaint(bucket="mine")


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ([], "Give an error text"),
        (["--subject", "a b"], "--subject"),
        (["--subject", "a\r\nPUB"], "--subject"),
        (["--stream", "a.b"], "--stream"),
        (["--account", ""], "--account"),
        (["--bucket", "a", "--stream", "b"], "not both"),
        (["--as", "absent.creds"], "absent.creds"),
        (["timeout", "--listen", "1s", "--bundle", "a.tar.gz"], "running cluster"),
    ],
)
def test_bad_input(words, message):
    done = call("why", *words)
    assert done.returncode == 2
    assert message in done.stderr


def test_an_error_can_begin_with_a_dash():
    assert "a.tar.gz" in call("why", "-ERR 'Authorization Violation'", "--bundle", "a.tar.gz").stderr


def test_explaining_an_error_leads_to_why():
    done = call("checks", "explain", "10039")
    assert "AC001" in done.stdout
    assert done.stdout.endswith("  symphony-doctor why 10039\n")
