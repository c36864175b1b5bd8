"""`why` shows no seed and no JWT that it is given as a name or in an error."""

import json

import pytest

from symphony_doctor.diagnosis.why.complaint import MAX_ERROR_CHARACTERS, Complaint
from symphony_doctor.diagnosis.why.pasted_error import complaint_of
from symphony_doctor.diagnosis.why.pasted_secrets import has_secret
from symphony_doctor.formats.nats import jwt_make
from symphony_doctor.formats.nats.nkey import NkeyKind, create_seed, public_of_seed
from tests.support.program import call
from tests.surface import RELEASED

SEED = create_seed(NkeyKind.USER)
JWT = jwt_make.encode(jwt_make.user_claims(public_of_seed(SEED), "app"), create_seed(NkeyKind.ACCOUNT), issued_at=1)
SECRETS = {
    "seed": SEED,
    "seed in a subject": f"orders.{SEED}",
    "seed without its end": SEED[:-3],
    "wrapped seed": f"{SEED[:30]}\n{SEED[30:]}",
    "JWT": JWT,
    "credentials": jwt_make.credentials_file(JWT, SEED),
}
BUNDLE = ("--bundle", RELEASED / "clusters" / "settings.tar.gz")


def assert_is_masked(text):
    for secret in (SEED, JWT.partition(".")[2]):
        pieces = [secret[start : start + 10] for start in range(len(secret) - 9)]
        assert not [piece for piece in pieces if piece in text], text


@pytest.mark.parametrize("secret", SECRETS)
@pytest.mark.parametrize("option", ["account", "stream", "bucket", "subject", "consumer", "key", "object", "as"])
def test_a_secret_is_refused_as_a_name(option, secret):
    done = call("why", "timeout", f"--{option}", SECRETS[secret], *BUNDLE)
    assert (done.returncode, f"--{option}: *** is a seed or a JWT" in done.stderr) == (2, True)
    assert_is_masked(done.stdout + done.stderr)


@pytest.mark.parametrize("secret", SECRETS)
@pytest.mark.parametrize("cluster", [BUNDLE, ("--no-inventory",)], ids=["bundle", "no cluster"])
def test_a_secret_in_an_error_is_masked_and_is_not_a_name(monkeypatch, tmp_path, cluster, secret):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("symphony_doctor.cli.request.discover", lambda *_, **__: ())
    error = f"nats: timeout: stream='{SECRETS[secret]}'"
    screen = call("why", error, *cluster, "-v")
    document = call("why", error, *cluster, "--json")
    assert_is_masked(screen.stdout + screen.stderr + document.stdout + document.stderr)
    assert "timeout" in json.loads(document.stdout)["request"]["error"]


@pytest.mark.parametrize("name", [SEED, f"orders.{SEED}", JWT, "secret:0123abcd"], ids=range(4))
def test_a_masked_name_is_not_taken(name):
    complaint = complaint_of(f"timeout: account={name} stream='{name}' subject={name} consumer=worker", Complaint())
    assert complaint.with_names_in(complaint.error) == Complaint(error=complaint.error, consumer="worker")


def test_a_long_line_is_not_cut_within_a_secret():
    for padding in range(MAX_ERROR_CHARACTERS - 60, MAX_ERROR_CHARACTERS, 10):
        assert_is_masked(
            complaint_of(f"timeout {'x' * padding} {SEED} {'y' * MAX_ERROR_CHARACTERS}", Complaint()).error
        )


@pytest.mark.parametrize("name", ["SOAPREQUESTHANDLERQUEUE", f"ABSUA{'B' * 51}", "token=orders", "eyJ.a.b"])
def test_a_name_that_resembles_a_secret_is_accepted(name):
    assert not has_secret(name)
