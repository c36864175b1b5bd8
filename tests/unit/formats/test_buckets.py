"""Keys and objects as messages."""

from __future__ import annotations

import base64
from datetime import UTC, datetime

import pytest

from symphony_doctor.formats.nats.buckets import Bucket
from symphony_doctor.formats.nats.stream_archive import ArchiveEntry

KV = Bucket("KV_b")
OBJECTS = Bucket("OBJ_b")
NAMES = ("a", "ab", "a.b", "a.b.c", "a+(")


def block(*lines):
    return "\r\n".join(("NATS/1.0", *lines, "", "")).encode()


@pytest.mark.parametrize(
    ("pattern", "keys", "objects"),
    [
        ("a", ("a",), ("a",)),
        ("a+(", ("a+(",), ("a+(",)),
        ("a.*", ("a.b",), ("a.b", "a.b.c")),
        ("a.>", ("a.b", "a.b.c"), ("a.b", "a.b.c")),
        ("*b", ("ab",), ("ab", "a.b")),
        (">", NAMES, NAMES),
        ("", (), ()),
    ],
)
def test_a_pattern_selects_names(pattern, keys, objects):
    of_keys = KV.matcher([pattern])
    of_objects = OBJECTS.matcher([pattern])
    assert tuple(it for it in NAMES if of_keys(f"$KV.b.{it}".encode())) == keys
    assert tuple(it for it in NAMES if of_objects(b"$O.b.M." + base64.urlsafe_b64encode(it.encode()))) == objects


@pytest.mark.parametrize("marker", ["KV-Operation: DEL", "KV-Operation: PURGE", "Nats-Marker-Reason: MaxAge"])
def test_a_marker_is_not_an_empty_value_and_is_written_as_a_marker(marker):
    assert KV.digest(b"", b"")
    assert not KV.digest(block(marker), b"")
    assert not KV.digest(KV.headers(block(marker), b"Guard: 1"), b"")


def test_no_saved_header_makes_the_server_act_again():
    stored = block("Nats-Rollup: all", "A: 1", "Nats-Msg-Id: 1", "A: 2", "Nats-TTL: 1h", "Restored-By: old-1")
    assert KV.headers(stored, b"G: 1", "new-1") == block("G: 1", "Restored-By: new-1", "A: 1", "A: 2", "Nats-TTL: 1h")


@pytest.mark.parametrize(
    ("ttl", "max_age", "seconds"),
    [("", 0, 0), ("", 9, 9), ("5", 9, 5), ("1m30s", 0, 90), ("1h", 9, 9), ("never", 9, 0)],
)
def test_the_shorter_time_to_live_counts(ttl, max_age, seconds):
    entry = ArchiveEntry(b"k", 0, 1, block(f"Nats-TTL: {ttl}"), b"")
    config = {"max_age": max_age * 10**9, "allow_msg_ttl": True}
    assert next((at for at in range(4000) if entry.is_expired(config, datetime.fromtimestamp(at, UTC))), 0) == seconds
