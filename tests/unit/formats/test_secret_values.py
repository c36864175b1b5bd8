"""What is a secret by its looks or by its name, at the limits between it and what is none."""

from __future__ import annotations

import base64
import html
import json
from collections.abc import Callable

import pytest

from symphony_doctor.formats.nats import jwt_make, nkey
from symphony_doctor.formats.nats.nkey import NkeyKind
from symphony_doctor.formats.secrets.find import (
    SecretKind,
    SecretSpan,
    decoded,
    find,
    is_public,
    is_secret,
    may_stand_alone,
    sounds_secret,
)

BCRYPT = "$2b$10$" + "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0"
UUID = "0f8fad5b-d9cb-469f-a165-70867728950e"


def texts(text: str) -> list[str]:
    return [text[span.start : span.end] for span in find(text)]


def test_the_kinds_are_named_as_in_a_report() -> None:
    assert [kind.value for kind in SecretKind] == ["seed", "private key", "token", "password", "password hash"]


@pytest.mark.parametrize(
    "name",
    [
        "password", "passwd", "passphrase", "passcode", "pwd", "secret", "token", "salt", "seed", "apikey", "api_key",
        "api-key", "privatekey", "private_key", "credential", "credentials", "PASSWORD",
    ],
)  # fmt: skip
def test_a_value_is_secret_after_each_of_the_names(name: str) -> None:
    assert texts(f"{name}=hunter22") == ["hunter22"]
    assert texts(f'"{name}": "hunter two"') == ["hunter two"]


def test_a_letter_that_folds_to_two_hides_no_assignment() -> None:
    assert texts("Straße password=hunter22") == ["hunter22"]


def test_of_two_that_start_together_the_longer_one_tells_the_kind() -> None:
    assert find(f'"password": "{BCRYPT}xyz"') == (SecretSpan(13, 13 + 63, SecretKind.PASSWORD),)


def test_two_that_touch_are_two_and_two_that_overlap_are_one() -> None:
    assert texts(BCRYPT * 2) == [BCRYPT, BCRYPT]
    assert texts("token=nats://u:a1,b2@h") == ["nats://u:a1,b2@h"]


def test_after_what_is_masked_or_none_the_search_goes_on() -> None:
    assert texts("nats://secret:0123abcd@h nats://t0ken@h") == ["t0ken"]
    assert texts("password=true token=abc1x") == ["abc1x"]


def test_a_user_of_a_login_is_no_token_also_at_the_beginning() -> None:
    assert find("ssh://root@host") == ()
    assert texts("nats://root@host") == ["root"]


def test_a_bearer_is_told_from_a_word_by_a_digit_or_by_its_length() -> None:
    assert texts("bearer abcdef12345") == ["abcdef12345"]
    assert texts("bearer " + "a" * 24) == ["a" * 24]
    assert texts("bearer " + "a" * 23) == []


def test_one_secret_in_base64_is_found_among_many_keys_and_words() -> None:
    keys = [nkey.public_of_seed(nkey.create_seed(NkeyKind.ACCOUNT)) for _ in range(30)]
    words = [base64.b64encode(f"nothing but words in number {number}".encode()).decode() for number in range(30)]
    secret = base64.b64encode(b"the password=hunter2!x of somebody").decode().rstrip("=")
    assert texts("\n".join([*keys[:15], *words, secret, *keys[15:]])) == [secret]


def test_base64_is_decoded_to_its_last_character_and_only_if_it_is_text() -> None:
    for text in ("so it ends with a W", "so it ends with W.", "so it ends in W"):
        assert decoded(base64.b64encode(text.encode()).decode()) == text
    ends_with_x = base64.b64encode(b"a" * 23 + b"W").decode()
    assert ends_with_x.endswith("X")
    assert decoded(ends_with_x) == "a" * 23 + "W"
    assert decoded(base64.b64encode(("a" * 24 + "ä").encode()).decode()) is None


def test_the_jwt_of_an_operator_or_account_is_public() -> None:
    operator = nkey.create_seed(NkeyKind.OPERATOR)
    claims = jwt_make.account_claims(nkey.public_of_seed(nkey.create_seed(NkeyKind.ACCOUNT)), "A")
    account = jwt_make.encode(claims, operator, issued_at=1_700_000_000)
    assert is_public(account)
    assert is_public(nkey.public_of_seed(operator))
    assert not is_public(operator)


@pytest.mark.parametrize("name", ["api-key", "api_key", "db.pass", "pass", "dbPass", "client.Secret", "creds"])
def test_names_that_sound_secret(name: str) -> None:
    assert sounds_secret(("outer", name)) is True


@pytest.mark.parametrize("whose", ["localhost", "server", "user", "support"])
def test_what_stands_under_passwords_is_one_whoever_has_it(whose: str) -> None:
    assert sounds_secret(("passwords", whose)) is True


def test_a_public_key_is_no_name_though_it_has_the_letters_of_one() -> None:
    assert sounds_secret(("accounts", "ABH6HBCCQKPWD5NV25KKU3JT34CQMYDKVIFCO62O3WZA2WWZOPVZ6RSS")) is False


@pytest.mark.parametrize(
    "names",
    [
        (),
        ("compass_rose",),
        ("secret", "file"),
        ("token", "ttl"),
        ("key",),
        # a report names hosts: as secrets they would stop it
        ("credentials", "host"),
        ("secrets", "server_address"),
    ],
)
def test_names_that_do_not(names: tuple[str, ...]) -> None:
    assert sounds_secret(names) is False


@pytest.mark.parametrize(
    ("names", "value", "secret"),
    [
        (("x",), "", False),
        (("x",), "01234567" * 4, True),  # exactly three bits a character
        (("x",), ("01234567" * 4)[:-1], False),
        (("x",), "0123" * 8, False),
        (("x",), "abcdefghijklmnopqrstuvwxyzABCDEF", True),
        (("x",), "abcdefghijklmnopqrstuvwxyzABCDE", False),
        (("key",), "0123456789abcdef", True),
        (("key",), "0123456789abcde", False),
        (("key",), "abcdefghijklmnop", False),
        (("x",), "0123456789abcdef", False),
        ((), "0123456789abcdef", False),
        (("key",), UUID, False),
        (("key",), "not opaque: 0123456789", False),
        (("password",), "/etc/nats/password", False),
        (("password",), "x", True),
    ],
)
def test_whether_a_whole_value_is_masked(names: tuple[str, ...], value: str, secret: bool) -> None:  # noqa: FBT001
    assert is_secret(names, value) is secret


def _alone() -> list[str]:
    seed = nkey.create_seed(NkeyKind.USER)
    claims = {"sub": nkey.public_of_seed(seed), "nats": {"type": "user", "version": 2}}
    user = jwt_make.encode(claims, seed, issued_at=1)
    pem = "-----BEGIN PRIVATE KEY-----\nMC4CAQAwBQYDK2VwBCIEIA==\n-----END PRIVATE KEY-----"
    encoded = (f"seed {seed} of a user", '{"auths": {"registry": {"auth": "dTpw"}}}')
    return [seed, user, pem, BCRYPT, *(base64.b64encode(each.encode()).decode() for each in encoded)]


@pytest.mark.parametrize("spelt", [str, json.dumps, html.escape])
def test_what_is_a_secret_without_a_name_may_stand_alone(spelt: Callable[[str], str]) -> None:
    for secret in _alone():
        text = spelt(f'of "x" & {secret}\n')
        assert may_stand_alone(text), text
        assert may_stand_alone(f"<p>{text}</p>\n" + "word\n" * 9), text


def test_names_keys_and_short_jwts_do_not() -> None:
    public = nkey.public_of_seed(nkey.create_seed(NkeyKind.ACCOUNT))
    assert not may_stand_alone(f'"password": "hunter22", "jwt": "eyJ0… (account {public})", "a": "\\u2026"')


def test_the_letters_of_a_public_key_hide_no_name_beside_it() -> None:
    public = nkey.public_of_seed(nkey.create_seed(NkeyKind.ACCOUNT))
    assert texts(f"{public}: password=hunter22 {public} token=abc1x") == ["hunter22", "abc1x"]
