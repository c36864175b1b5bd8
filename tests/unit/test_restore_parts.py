"""The decisions of a restore that need no server."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import pytest

from symphony_doctor.changes.backup.restore.capacity import fit_streams
from symphony_doctor.changes.backup.restore.nodes import target_path
from symphony_doctor.changes.backup.restore.origins import OriginIndex, in_waves
from symphony_doctor.changes.backup.restore.plan import RestoreSelection, select
from symphony_doctor.changes.jetstream.closing import for_replacement, for_restore, is_replacing, reopened, restoring
from symphony_doctor.common.errors import UsageError
from symphony_doctor.formats.backup_manifest import BackupManifest, SavedAccount, SavedConsumer, SavedNode, SavedStream
from symphony_doctor.model.identity import Tier
from symphony_doctor.safety.room import AccountRoom, NodeRoom, Room, Space

NOW = datetime(2026, 1, 1, tzinfo=UTC)
MB = 1_000_000


def stream(name: str, size: int = 0, *, account: str = "A", consumer: int = 0, **config: Any) -> SavedStream:
    consumers = (SavedConsumer("reader", {"num_replicas": consumer}, 0, 0),)
    return SavedStream(account, name, {"name": name, **config}, 1, size, 1, 1, NOW, consumers=consumers)


def replicas(*streams: SavedStream, limit: int = -1, disk: int = 1000 * MB) -> list[int]:
    nodes = [NodeRoom(name=f"node{each}", file=Space(disk), memory=Space(disk)) for each in (1, 2, 3)]
    room = Room.of(nodes, [AccountRoom("A", "alice", (Tier(0, -1, limit, 0, 0),))], [])
    return [each.replicas for each in fit_streams(room, streams).values()]


def test_streams_get_the_replicas_of_the_policy() -> None:
    assert replicas(stream("ONE"), stream("FIVE", num_replicas=5)) == [3, 3]


def test_further_replicas_do_not_take_the_room_of_another_stream() -> None:
    assert replicas(stream("FIRST", 25 * MB), stream("SECOND", 60 * MB), limit=100 * MB) == [1, 1]


def test_an_account_may_be_as_full_as_it_was() -> None:
    assert replicas(stream("FULL", 32 * MB, num_replicas=3), limit=100 * MB) != [0]
    assert replicas(stream("FULL", 98 * MB), limit=100 * MB) == [1]


def test_a_stream_without_room_is_refused_alone() -> None:
    assert replicas(stream("HUGE", 2000 * MB), stream("SMALL", MB)) == [0, 3]


def test_consumers_with_their_own_replicas_bound_the_stream() -> None:
    queue = stream("QUEUE", consumer=1, retention="workqueue")
    plain = stream("PLAIN", consumer=1)
    assert replicas(queue, plain, stream("WIDE", consumer=5)) == [1, 3, 0]


@pytest.mark.parametrize(
    ("origin", "expected"),
    [
        ("/opt/symphony/tls/ca.pem", "tls/ca.pem"),
        ("tls/ca.pem", "tls/ca.pem"),
        ("/etc/cron.d/job", "restored-outside/etc/cron.d/job"),
        ("/opt/symphony/../../etc/passwd", "restored-outside/etc/passwd"),
        ("../../../../etc/passwd", "restored-outside/etc/passwd"),
        ("//etc/passwd", "restored-outside/etc/passwd"),
        ("/opt/symphony-old/key", "restored-outside/opt/symphony-old/key"),
    ],
)
def test_no_path_of_a_backup_leaves_the_target(origin: str, expected: str) -> None:
    assert target_path(SavedNode("node1", directory="/opt/symphony"), origin) == expected


def test_origins_come_first_and_a_circle_ends() -> None:
    configs: dict[tuple[str, str], dict[str, Any]] = {
        ("B", "SUM"): {"sources": [{"name": "VIEW"}]},
        ("B", "VIEW"): {"mirror": {"name": "LOG", "external": {"api": "symphony.API"}}},
        ("A", "LOG"): {},
        ("A", "EAST"): {"sources": [{"name": "WEST"}]},
        ("A", "WEST"): {"sources": [{"name": "EAST"}]},
    }
    index = OriginIndex({"B": [{"type": "service", "account": "A", "local_subject": "symphony.API.>"}]})
    waves = in_waves(configs, lambda key: index.origins(stream(key[1], account=key[0], **configs[key])))
    assert [[name for _, name in wave] for wave in waves] == [["LOG"], ["VIEW"], ["SUM"], ["EAST", "WEST"]]


def test_a_closed_stream_has_none_of_its_subjects_and_gets_them_back() -> None:
    config = {"name": "S", "subjects": ["a.>"], "subject_transform": {"src": "a.>", "dest": "b.>"}, "metadata": {}}
    closed = for_replacement(config)
    assert is_replacing(closed)
    assert "a.>" not in {*closed["subjects"], *for_restore(config, "backup")["subjects"]}
    assert reopened(for_replacement(closed)) == config
    assert (restoring(for_restore(config, "backup")), restoring(closed)) == ("backup", "")


def test_a_stream_of_several_accounts_needs_its_account() -> None:
    accounts = (SavedAccount("A", "alice"), SavedAccount("B", "bob"))
    streams = (stream("S"), stream("S", account="B"))
    manifest = BackupManifest(started_at=NOW, finished_at=NOW, accounts=accounts, streams=streams)
    with pytest.raises(UsageError, match="2 accounts have a stream S"):
        select(manifest, RestoreSelection(streams=("S",)))
    for name in ("bob", "B"):
        assert select(manifest, RestoreSelection((name,), ("S",))) == (["B"], [streams[1]])
