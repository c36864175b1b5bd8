"""The search for secrets sees the texts of a profile, and never changes one."""

from __future__ import annotations

import pytest

from symphony_doctor.formats.nats.nkey import NkeyKind, create_seed
from symphony_doctor.formats.pprof import texts_of
from symphony_doctor.sources.bundles.files import BundleFile
from symphony_doctor.sources.bundles.write import clean
from symphony_doctor.workflows.diagnose import new_secrets


def profile(*texts: bytes) -> bytes:
    return (
        b"\x0a\x04\x08\x01\x10\x02" + b"".join(b"\x32" + bytes([len(each)]) + each for each in texts) + b"\x48\x96\x01"
    )


def test_the_texts_are_read_without_their_lengths() -> None:
    assert texts_of(profile(b"stream", b"ORDERS")) == b"stream\nORDERS"


@pytest.mark.parametrize("data", [b"\x32\x09short", b"\xff" * 20, b"plain text"])
def test_anything_else_is_searched_as_it_is(data: bytes) -> None:
    assert texts_of(data) == data


def test_a_profile_with_a_secret_is_left_out() -> None:
    harmless = BundleFile("profiles/a/cpu.pprof", profile(b"stream", b"ORDERS"))
    leaking = BundleFile("profiles/b/cpu.pprof", profile(b"stream", create_seed(NkeyKind.USER).encode(), b"consumer"))
    kept, left_out = clean([harmless, leaking], new_secrets())
    assert (kept, [each.name for each in left_out]) == ([harmless], [leaking.name])
