"""A copy must fit on its disk, and leave the server a limit that covers its streams."""

import pytest

from symphony_doctor.changes.derivation.node_files import read_config
from symphony_doctor.safety.copy_room import lack_of_room

MB = 2**20


def shortage(free, version="2.12.8", setting="", reserved=0):
    """Judge the copy of a store of 70 MB."""
    config = read_config(f"jetstream {{ store_dir: storage\n{setting} }}", "nats.config")
    sizes = {"free_bytes": free * MB, "store_bytes": 70 * MB, "reserved_bytes": reserved * MB}
    return lack_of_room(70 * MB, config=config, version=version, **sizes)


@pytest.mark.parametrize("version", ["", "2.10.26", "2.12.15", "2.14.5"])
def test_an_old_server_counts_only_the_free_space(version):
    assert "limit to 45 MB, and it stores 70 MB" in shortage(130, version)
    assert not shortage(180, version)


@pytest.mark.parametrize("version", ["2.14.6", "2.15.1"])
def test_a_new_server_counts_its_store_but_not_the_copy(version):
    assert not shortage(130, version)
    assert "limit to 60 MB" in shortage(80, version)


def test_clients_keep_room_to_write():
    assert "limit to 75 MB" in shortage(170)
    assert "leave only 1 MB" in shortage(71, setting="max_file: 1GB")


def test_reservations_count():
    assert "reserve 700 MB" in shortage(1000, reserved=700)
    assert not shortage(1000, reserved=690)


def test_a_fixed_limit_needs_only_the_disk():
    assert not shortage(80, setting="max_file: 1GB", reserved=700)
    assert "only 60 MB are free" in shortage(60, setting="max_file: 1GB")
    assert "lowers" in shortage(80, setting="max_file: -1")
