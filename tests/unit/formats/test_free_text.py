"""Secrets in logs and messages are masked, and whatever an operator needs to read stays as it is.

In `secrets.txt` each secret stands between « and »; a middle dot is left out: it keeps scanners of repositories quiet.
"""

from __future__ import annotations

import json
import re
from pathlib import Path
from urllib.parse import quote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from symphony_doctor.formats.secrets import find as secret_values
from symphony_doctor.formats.secrets.detector import detect
from symphony_doctor.formats.secrets.redaction import Secrets

FOLDER = Path(__file__).parent / "free_text"
SECRETS = (FOLDER / "secrets.txt").read_text("utf-8").replace("·", "").splitlines()
HARMLESS = (FOLDER / "harmless.txt").read_text("utf-8").splitlines()
MARKED = re.compile("«([^»]*)»")


def masked(text: str) -> str:
    return secret_values.mask(text, Secrets(bytes(32)).fingerprint)


def shown(text: str) -> str:
    return re.sub("secret:[0-9a-f]{8}", "#", masked(text))


def test_there_are_as_many_harmless_lines_as_secrets() -> None:
    assert len(HARMLESS) >= len(SECRETS) > 200


@pytest.mark.parametrize("line", SECRETS)
def test_the_secret_is_masked_and_nothing_else(line: str) -> None:
    text = line.replace("«", "").replace("»", "")
    assert shown(text) == MARKED.sub("#", line)
    assert masked(masked(text)) == masked(text)


@pytest.mark.quick_cases(20)
@pytest.mark.parametrize("line", HARMLESS)
def test_what_an_operator_needs_stays(line: str) -> None:
    assert masked(line) == line
    assert masked(json.dumps({"log": line, "stream": "stderr"})) == json.dumps({"log": line, "stream": "stderr"})


@pytest.mark.parametrize("depth", [1, 2, 3, 4])
def test_json_is_searched_at_any_depth(depth: int) -> None:
    text = json.dumps({"user": "bob", "password": 'hunt"er\\2', "stream": "KV_symphony_roles"})
    for _ in range(depth):
        text = json.dumps({"log": text, "node": "node1"})
    safe = masked(text)
    for _ in range(depth):
        safe = json.loads(safe)["log"]
    found = json.loads(safe)
    assert found["password"].startswith("secret:")
    assert (found["user"], found["stream"]) == ("bob", "KV_symphony_roles")


def test_an_escaped_secret_has_the_fingerprint_of_the_plain_one() -> None:
    secrets = Secrets(bytes(32))
    mark = secrets.fingerprint("a/b=c")
    assert secrets.redact(quote("https://h/?password=a/b=c", safe="")).endswith(mark)


@pytest.mark.parametrize(
    "line",
    [
        "user sym logged in using Regen-41-Wolke",
        "decrypted value is Regen-41-Wolke",
        "the job RotateJob-2026B finished",
    ],
)
def test_a_password_like_a_name_in_a_sentence_without_a_word_for_it_is_not_known(line: str) -> None:
    """The first two are passwords, the third is a name: nothing in the lines tells them apart."""
    assert masked(line) == line


@pytest.mark.parametrize("end", ["…", "...", "\\\\u2026"])
def test_a_text_that_was_cut_within_a_mask_holds_no_secret(end: str) -> None:
    """Reports shorten long lines after they were masked, and are searched before a bundle is written."""
    text = "hash secret:98d39b6e jwt secret:e31b26c2 password=secret:a788cabe token=Bearer secret:e1074b4d"
    for at in range(5, len(text)):
        assert secret_values.find(text[:at] + end) == (), text[:at]
        assert list(detect((text[:at] + end).encode())) == [], text[:at]


BITS = [
    *(line.replace("«", "").replace("»", "") for line in SECRETS),
    *HARMLESS,
    '"',
    "\\",
    "password",
    "=",
    ": ",
    "%3D",
]


@given(st.lists(st.sampled_from(BITS), max_size=6), st.sampled_from(["", " ", "\n", ","]))
def test_what_was_masked_stays_as_it_is(bits: list[str], between: str) -> None:
    once = masked(between.join(bits))
    assert masked(once) == once


def test_the_key_of_an_account_stays_where_a_server_logs_it_with_the_name() -> None:
    """The letters and digits of this key alternate as often as those of a token."""
    key = "ADME2YRL4XXNKD6P7VUTCO4YPP5IURR3YS2VF445ZHCMO566A53B4G55"
    assert secret_values.find(f"Account {key}/user0 has issues importing") == ()
    assert secret_values.find(f"Account {key[:-1]}A/user0 has issues importing")
    assert secret_values.find(f"Account {key}/x7Qm2Zr9Lp4Vt8Kd3Wn6Hs1Bj5Fc0Yg has issues importing")
