"""Logs in the answers of a remote host, which pads them with zeros if they shrink."""

from __future__ import annotations

import bz2
import gzip
import io
import lzma
import zipfile
from collections.abc import Callable

import pytest

from symphony_doctor.sources.files.packed import unpack
from symphony_doctor.sources.remote.script import HostFacts, Query, add_answers

LINE = b"[1] 2026/11/25 10:00:00 [INF] Server is ready\n"


def received(sent: bytes) -> bytes:
    facts = HostFacts()
    add_answers(facts, (Query("G", paths=("/log",)),), b"fr- 1 %d 0 %d\n%b" % (len(sent), len(sent), sent))
    return facts.logs["/log"].content


def zipped(text: bytes) -> bytes:
    file = io.BytesIO()
    with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("nats.log.1", text)
    return file.getvalue()


@pytest.mark.parametrize(
    ("packing", "pack"), [("gzip", gzip.compress), ("zip", zipped), ("bzip2", bz2.compress), ("xz", lzma.compress)]
)
def test_a_packed_log_arrives_whole(packing: str, pack: Callable[[bytes], bytes]) -> None:
    # only some bzip2 files end with a zero
    for text in (LINE * count for count in range(1, 30)):
        assert b"".join(unpack(io.BytesIO(received(pack(text))), packing, 4096)) == text


def test_a_plain_log_loses_its_padding() -> None:
    assert received(LINE + bytes(100)) == LINE
