"""Streams and accounts of a node come back from a bundle as they were, also where the odd one is among them."""

from __future__ import annotations

import io
from collections.abc import Sequence

import pytest

from symphony_doctor.model.accounts import AccountFile
from symphony_doctor.model.identity import Flaw
from symphony_doctor.model.jetstream import StreamDirectory
from symphony_doctor.sources.bundles.manifest import SNAPSHOT, read_json, to_json
from symphony_doctor.testing import OPERATOR, healthy, replace, token

NODE = healthy().nodes[0]
STREAMS = sorted(NODE.stream_directories.get(), key=lambda each: (each.account, each.name))
ACCOUNTS = sorted(NODE.account_files.get(), key=lambda each: each.name)


def renamed(stream: StreamDirectory) -> StreamDirectory:
    """Return a directory that holds the configuration of another stream."""
    assert stream.config is not None
    return replace(stream, config=replace(stream.config, name="another"))


@pytest.mark.parametrize(
    "streams",
    [
        [],
        STREAMS,
        [*reversed(STREAMS)],
        [STREAMS[0], *STREAMS],
        [STREAMS[1], STREAMS[0], STREAMS[2]],
        [STREAMS[0], replace(STREAMS[1], config=None, flaw="cut off", is_broken=True), *STREAMS[2:]],
        [STREAMS[0], replace(STREAMS[1], encrypted=True), *STREAMS[2:]],
        [STREAMS[0], renamed(STREAMS[1]), *STREAMS[2:]],
    ],
    ids=["none", "in order", "backwards", "one twice", "out of order", "a broken one", "encrypted", "of another name"],
)
def test_streams_come_back(streams: Sequence[StreamDirectory]) -> None:
    kind = tuple[StreamDirectory, ...]
    assert read_json(kind, io.BytesIO(to_json(kind, tuple(streams))).read, SNAPSHOT) == tuple(streams)


@pytest.mark.parametrize(
    "accounts",
    [
        ACCOUNTS,
        [*reversed(ACCOUNTS)],
        [ACCOUNTS[0], *ACCOUNTS],
        [ACCOUNTS[1], ACCOUNTS[0], ACCOUNTS[2]],
        [ACCOUNTS[0], replace(ACCOUNTS[1], token=Flaw("truncated", "it ends early")), ACCOUNTS[2]],
        [ACCOUNTS[0], replace(ACCOUNTS[1], token=token("account", "A" + "X" * 55, OPERATOR)), ACCOUNTS[2]],
    ],
    ids=["in order", "backwards", "one twice", "out of order", "a damaged one", "of another account"],
)
def test_accounts_come_back(accounts: Sequence[AccountFile]) -> None:
    kind = tuple[AccountFile, ...]
    assert read_json(kind, io.BytesIO(to_json(kind, tuple(accounts))).read, SNAPSHOT) == tuple(accounts)
