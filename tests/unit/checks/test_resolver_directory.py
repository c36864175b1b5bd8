"""AC010: a resolver that cannot store account JWTs."""

from __future__ import annotations

from datetime import UTC

import pytest

from symphony_doctor.api import Cluster, Seen
from symphony_doctor.formats.logs.digest import LogDigest
from symphony_doctor.formats.logs.lines import LogClock
from symphony_doctor.testing import USER, changed, healthy

from .judging import only, silent

NEW = "A" + "Z" * 55
UPDATE = "jwt update resulted in error - {0} - open /opt/symphony/accounts/{0}.jwt: {1}"
MERGE = "DirResolver - Merging resulted in error: open /opt/my symphony/accounts/{0}.jwt: {1}"


def logged(*messages: str) -> Cluster:
    reading = LogDigest("nats.log", lambda text: text)
    reading.begin("nats.log", 0, LogClock(UTC))
    reading.feed("".join(f"[7] 2026/12/17 10:00:00.5 [ERR] {message}\n" for message in messages).encode())
    return changed(healthy(3), "node2", log=Seen(reading.result(truncated=False), "nats.log"))


@pytest.mark.parametrize("message", [UPDATE, MERGE])
@pytest.mark.parametrize("reason", ["permission denied", "read-only file system"])
def test_ac010_by_the_log(message: str, reason: str) -> None:
    finding = only("AC010", logged(message.format(NEW, reason)))
    assert (finding.nodes, finding.title.rpartition(": ")[2]) == (("node2",), reason)
    assert "chown -h" in finding.remedies[0].lines[-1]


@pytest.mark.parametrize(
    "message",
    [
        f"jwt update resulted in error - {NEW} - jwt store is full",
        "DirResolver - Merging resulted in error: jwt store is full",
    ],
)
def test_ac010_a_resolver_at_its_limit(message: str) -> None:
    """No push helps as long as the limit is what it is."""
    cluster = logged(message)
    held = cluster.nodes[0].accounts.get() | {NEW}
    finding = only("AC010", changed(cluster, "node1", accounts=Seen(held, "accounts")))
    assert finding.title == "The resolver on node2 has reached its limit of accounts: jwt store is full"
    assert "raise limit in the resolver block" in finding.remedies[0].title


def test_ac010_absent() -> None:
    """The log names no file of an account."""
    assert silent("AC010", logged("something else"))


@pytest.mark.parametrize(
    "messages",
    [
        (UPDATE.format(USER, "permission denied"),),
        (UPDATE.format(NEW, "permission denied"), "Starting nats-server"),
        (UPDATE.format(NEW, "no such file or directory"),),
    ],
    ids=["stored since", "started since", "a lookup of an account that nobody has"],
)
def test_ac010_near_miss(messages: tuple[str, ...]) -> None:
    """What was repaired since, and a file that is just not there."""
    assert silent("AC010", logged(*messages))
