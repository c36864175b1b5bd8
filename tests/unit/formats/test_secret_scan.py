"""What looks like a secret in a finished file, in each encoding, and what only looks nearly so."""

from __future__ import annotations

import base64
from urllib.parse import quote

import pytest

from symphony_doctor.formats.nats.nkey import NkeyKind, create_seed, public_of_seed
from symphony_doctor.lab.identity import create_identity
from tests.support.secret_scan import scan

SEED = create_seed(NkeyKind.OPERATOR)
PEM = "-----BEGIN PRIVATE KEY-----\nMC4CAQAwBQYDK2VwBCIEIA\n-----END PRIVATE KEY-----"


def found(text: str) -> set[tuple[int, str, str]]:
    return {(each.line, each.kind.value, each.form) for each in scan(text.encode())}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (f"a\nb {SEED}", (2, "seed", "plain")),
        (f"a\n{PEM}", (2, "private key", "plain")),
        ('x\n"password": "hunter2!x"', (2, "password", "plain")),
        (f"see {base64.b64encode(f'the seed {SEED}'.encode()).decode()}", (1, "seed", "base64")),
        (f"see {base64.urlsafe_b64encode(PEM.encode()).decode()}", (1, "private key", "base64")),
        (f"a\n?q={quote(PEM, safe='')}", (2, "private key", "url")),
    ],
    ids=["seed", "pem", "password", "seed in base64", "pem in base64", "pem in a URL"],
)
def test_a_secret_is_seen(text: str, expected: tuple[int, str, str]) -> None:
    assert expected in found(text)


@pytest.mark.parametrize(
    "text",
    [
        public_of_seed(SEED),
        SEED[:20] + ("A" if SEED[20] != "A" else "B") + SEED[21:],
        "password: secret:3f9a12c4",
        '{"secret":true,"token":null}',
        f"sha256-{base64.b64encode(bytes(range(64))).decode()}",
        base64.b64encode(b"nothing but words in here, thirty of them").decode(),
        "/storage/jetstream/" + public_of_seed(SEED) + "/streams/KV_symphony_roles",
        "100 % of 3%20",
    ],
    ids=["public key", "checksum", "masked", "booleans", "digest", "words in base64", "path", "percent"],
)
def test_near_misses(text: str) -> None:
    assert found(text) == set()


def test_a_key_in_a_path_can_begin_like_a_token() -> None:
    """One account in 4,096 begins like a key of Amazon Bedrock."""
    key = "ABSKBEMRH6ZZ24NTXE3JKGFFVRFBO562UIF23KRGQPNTPBN4WWNHPIUP"
    assert found(f"/storage/jetstream/{key}/_js_/_meta_") == set()
    assert found(f"/storage/jetstream/{key[:-1]}A/_js_/_meta_") == {(1, "token", "plain")}


@pytest.mark.parametrize("begin", ["r8_", "hf_", "ab-sk-"])
def test_the_signature_of_a_public_jwt_can_look_like_a_token(begin: str) -> None:
    signed = create_identity().symphony.jwt.rpartition(".")[0]
    signature = (begin + "JWveaQ49BBOOLc" * 7)[:86]
    assert found(f'"{signed}.{signature}"') == set()
    assert found(f'"{signed}.{signature}-ghp_{"a1" * 18}"') == {(1, "token", "plain")}
    assert found(f'"{signed}.{"A" * 86}" {signature}') == {(1, "token", "plain")}


def test_bytes_that_are_no_text_do_not_end_the_scan() -> None:
    assert [(each.line, each.form) for each in scan(b"\xff\n" + SEED.encode())] == [(2, "plain")]


def test_the_lines_are_counted_from_the_first_character() -> None:
    assert found(f"\n{SEED}") == {(2, "seed", "plain")}


def test_what_stands_there_plainly_is_not_told_again_as_encoded() -> None:
    assert found(f"a%20b {SEED}") == {(1, "seed", "plain")}


def test_lines_are_counted_however_many_places_there_are() -> None:
    text = "\n" * 2_000_000 + "password='p4ss'\n" * 5_000
    *_, last = scan(text.encode())
    assert last.line == 2_005_000
