"""The spellings that a secret is searched for in, one by one, and the limits between a word and a secret."""

from __future__ import annotations

import json

import pytest

from symphony_doctor.formats.secrets.find import SecretKind
from symphony_doctor.formats.secrets.leaks import Leak, Needle, is_ordinary, needles, search

LONG = "0123456789abcdefghijABCDEFGHIJ!#$%^*()[]"


def spelt(secret: str) -> list[tuple[str, str]]:
    return [(needle.form, needle.pattern.decode()) for needle in needles(secret, "secret:00000001")]


def test_every_spelling_of_a_secret_once_and_under_its_name() -> None:
    assert spelt("Zq\"ä<'&>/~ ?9\\") == [
        ("plain", "Zq\"ä<'&>/~ ?9\\"),
        ("json", "Zq\\\"\\u00e4<'&>/~ ?9\\\\"),
        ("json", "Zq\\\"\\u00e4\\u003c'\\u0026\\u003e/~ ?9\\\\"),
        ("json", "Zq\\\\\\\"\\\\u00e4<'&>/~ ?9\\\\\\\\"),
        ("json", "Zq\\\"ä<'&>/~ ?9\\\\"),
        ("json", "Zq\\\"ä\\u003c'\\u0026\\u003e/~ ?9\\\\"),
        ("json", "Zq\\\\\\\"ä<'&>/~ ?9\\\\\\\\"),
        ("python", "Zq\"ä<\\'&>/~ ?9\\\\"),
        ("html", "Zq\"ä&lt;'&amp;&gt;/~ ?9\\"),
        ("html", "Zq&quot;ä&lt;&#x27;&amp;&gt;/~ ?9\\"),
        ("html", "Zq&quot;ä&lt;&apos;&amp;&gt;/~ ?9\\"),
        ("html", "Zq&#34;ä&lt;&#39;&amp;&gt;/~ ?9\\"),
        ("html", "Zq&quot;ä&lt;'&amp;&gt;/~ ?9\\"),
        ("url", "Zq%22%C3%A4%3C%27%26%3E%2F~%20%3F9%5C"),
        ("url", "Zq%22%c3%a4%3c%27%26%3e%2f~%20%3f9%5c"),
        ("url", "Zq%22%C3%A4%3C%27%26%3E/~%20%3F9%5C"),
        ("url", "Zq%22%c3%a4%3c%27%26%3e/~%20%3f9%5c"),
        ("url", "Zq%22%C3%A4%3C%27%26%3E%2F~+%3F9%5C"),
        ("url", "Zq%22%c3%a4%3c%27%26%3e%2f~+%3f9%5c"),
        ("hex", "5a7122c3a43c27263e2f7e203f395c"),
        ("hex", "5A7122C3A43C27263E2F7E203F395C"),
        ("base64", "WnEiw6Q8JyY+L34gPzlc"),
        ("base64", "WnEiw6Q8JyY-L34gPzlc"),
        ("base64", "pxIsOkPCcmPi9+ID85X"),
        ("base64", "pxIsOkPCcmPi9-ID85X"),
        ("base64", "acSLDpDwnJj4vfiA/OV"),
        ("base64", "acSLDpDwnJj4vfiA_OV"),
    ]


def test_either_end_of_a_secret_of_40_characters_is_a_piece_and_of_a_long_spelling_the_middle() -> None:
    said = spelt(LONG)
    assert len(LONG) == 40
    assert len({pattern for _, pattern in said}) == len(said)
    assert said[:3] == [("plain", LONG), ("piece", LONG[:24]), ("piece", LONG[-24:])]
    assert ("hex", LONG.encode().hex()[20:60]) in said
    assert [form for form, _ in spelt(LONG[:-1])].count("piece") == 0
    assert [form for form, _ in spelt(LONG[:20] + " " + LONG[20:])].count("piece") == 0
    assert ("hex", LONG[:32].encode().hex()) in spelt(LONG[:32])
    assert ("hex", LONG[:33].encode().hex()[13:53]) in spelt(LONG[:33])


def test_what_is_looked_for_first_is_16_bytes_from_the_middle() -> None:
    plain = next(needles(LONG, "f"))
    assert (plain.anchor, plain.shift) == (LONG[12:28].encode(), 12)
    short = next(needles("x7$Kq", "f"))
    assert (short.anchor, short.shift) == (b"x7$Kq", 0)


def test_neither_the_pattern_nor_its_anchor_is_shown() -> None:
    assert LONG[14:20] not in repr(next(needles(LONG, "f")))


def test_a_kind_is_that_of_the_whole_secret_alone() -> None:
    jwt = "eyJhbGciOiJub25lIn0.eyJzdWIiOiIxMjM0NSJ9.c2ln"
    assert next(needles(jwt, "f")).kind is SecretKind.TOKEN
    for around in (f"so {jwt}", f"so {jwt} so"):
        assert next(needles(around, "f")).kind is SecretKind.PASSWORD


def test_a_lone_surrogate_is_spelt_as_it_is_written() -> None:
    assert next(needles("Tr0ub\ud800dor&3", "f")).pattern == b"Tr0ub\xed\xa0\x80dor&3"


@pytest.mark.parametrize(
    ("secret", "ordinary"),
    [
        ("abcdefghijklmnopqrstuvw", True),
        ("abcdefghijklmnopqrstuvwx", False),
        ("a1$b", True),
        ("a1$bc", False),
        ("a1b2c3d", True),
        ("a1b2c3d4", False),
        ("aB1cD", False),
    ],
)
def test_the_limits_of_a_word(secret: str, ordinary: bool) -> None:  # noqa: FBT001
    assert is_ordinary(secret) is ordinary


def place(document: bytes, secret: str) -> tuple[Leak, ...]:
    return search(document, tuple(needles(secret, "f")))


def test_a_word_counts_only_as_a_whole_word_where_a_password_would_stand() -> None:
    assert [(leak.offset, leak.line, leak.form) for leak in place(b"\npassword: admin", "admin")] == [(11, 2, "plain")]
    for harmless in (b"password: adminx", b"password:xadmin", b"x password: 1admin2", b"admin", b"admin@host"):
        assert place(harmless, "admin") == (), harmless


def test_the_second_place_is_found_where_the_first_is_harmless() -> None:
    assert [leak.offset for leak in place(b"aa=1 password=aaa, token: aa", "aa")] == [26]


def test_a_secret_that_repeats_itself_is_not_stepped_over() -> None:
    secret = "Q1$" + "a" * 18 + "Q1$"
    assert [leak.offset for leak in place(f"x {secret}".encode(), secret)] == [2]


def test_a_name_far_before_a_word_does_not_count() -> None:
    assert place(b"password" + b" " * 88 + b"admin", "admin")
    assert place(b"password" + b" " * 89 + b"admin", "admin") == ()


def test_leaks_are_told_in_the_order_of_the_document_and_one_place_once() -> None:
    document = f"x {LONG} {json.dumps('x7$Kq')}".encode()
    wanted: tuple[Needle, ...] = (*needles("x7$Kq", "b"), *needles(LONG, "a"))
    said = [(leak.offset, leak.fingerprint, leak.form) for leak in search(document, wanted)]
    assert said == [(2, "a", "plain"), (18, "a", "piece"), (44, "b", "plain")]


@pytest.mark.parametrize(("line", "noticed"), [(32, True), (31, False)])
def test_a_line_of_a_secret_of_several_counts_from_32_characters_on(line: int, noticed: bool) -> None:  # noqa: FBT001
    text = "aB3" * 11
    secret = f"-----x-----\n{text[:line]}\n-----y-----"
    assert bool(place(f"see {text[:line]}".encode(), secret)) is noticed
