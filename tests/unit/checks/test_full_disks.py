"""JS009: the remedy for a full disk measures the whole volume, and ends what the server has stopped."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Cluster, Disk, Inspect, NodePath, Restart, Seen, Store
from symphony_doctor.model.server import Health
from symphony_doctor.testing import changed, healthy

from .judging import causes, jetstream_of, only
from .stream_states import GB, with_numbers

STORE = "/data/storage/jetstream"
FULL = Disk(100 * GB, 0)
NO_INODES = Disk(100 * GB, 50 * GB, files=100_000, free_files=0)
OFF = Seen(value=False, where="JSZ")
UNHEALTHY = Seen(Health(ok=False, problems=("stream is not current",)), "HEALTHZ")


def on_disk(disk: Disk, **evidence: object) -> Cluster:
    return changed(healthy(), "node2", store=Seen(Store(STORE, (), disk), "/data"), **evidence)


def restarted(cluster: Cluster) -> list[str | None]:
    return [step.node for step in only("JS009", cluster).remedies[0].procedure if isinstance(step, Restart)]


@pytest.mark.parametrize("disk", [FULL, NO_INODES])
def test_the_remedy_has_a_restart_only_if_something_has_stopped(disk: Disk) -> None:
    assert restarted(on_disk(disk, jetstream_enabled=OFF)) == ["node2"]
    assert restarted(on_disk(disk, health=UNHEALTHY)) == ["node2"]
    assert restarted(on_disk(disk)) == []


def test_a_disk_with_room_left_is_no_reason_to_restart() -> None:
    assert restarted(on_disk(Disk(100 * GB, 8 * GB), health=UNHEALTHY)) == []


def test_no_setting_hides_a_full_disk() -> None:
    assert only("JS009", on_disk(FULL)).is_independent


@pytest.mark.parametrize("disk", [FULL, NO_INODES])
@pytest.mark.parametrize(("mount", "expected"), [("/data", "/data"), ("/", STORE), ("", STORE), ("/dat", STORE)])
def test_the_measurement_begins_at_the_mount_point(disk: Disk, mount: str, expected: str) -> None:
    steps = only("JS009", on_disk(replace(disk, mount=mount))).remedies[0].procedure
    measured = [step.arguments[-1] for step in steps if isinstance(step, Inspect) and step.arguments[0] == "du"]
    assert measured[0] == NodePath(expected)


def test_nodes_without_jetstream_explain_a_missing_meta_leader() -> None:
    cluster = changed(changed(healthy(), "node2", jetstream_enabled=OFF), "node3", jetstream_enabled=OFF)
    for name in ("node2", "node3"):
        cluster = changed(cluster, name, jetstream=Seen(replace(jetstream_of(cluster, name), meta=None), "JSZ"))
    alone = jetstream_of(cluster, "node1")
    cluster = changed(cluster, "node1", jetstream=Seen(replace(alone, meta=replace(alone.meta, leader="")), "JSZ"))
    assert list(causes(cluster, "JS006", "CF002").values()) == ["CF002"]


def test_equal_limits_are_raised_above_the_used_size() -> None:
    titles = [remedy.title for remedy in only("JS009", with_numbers(healthy(), storage=GB)).remedies]
    assert any("above the used size" in title and "all nodes" in title for title in titles)
