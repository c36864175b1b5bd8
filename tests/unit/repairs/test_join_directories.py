"""A join refuses nodes of one machine that share a directory."""

import asyncio
import re

import pytest

from symphony_doctor.errors import InputError
from symphony_doctor.join.directories import require_own_directories
from symphony_doctor.lab.identity import create_identity
from tests.support.program import doctor

from .join_nodes import planned_nodes, write


@pytest.mark.parametrize("directory", ["storage", "storage/jetstream", "accounts"])
def test_a_link_to_a_directory_of_the_primary_is_refused(tmp_path, directory):
    nodes = planned_nodes(tmp_path)
    link = tmp_path / "node2" / directory
    for path in (tmp_path / "node1" / directory, tmp_path / "disk", link.parent):
        path.mkdir(parents=True, exist_ok=True)
    link.symlink_to(tmp_path / "disk")
    asyncio.run(require_own_directories(nodes))

    link.unlink()
    link.symlink_to(tmp_path / "node1" / directory)
    with pytest.raises(InputError, match=f"node2: .* leads to .*/node1/{directory}.*, which node1 uses"):
        asyncio.run(require_own_directories(nodes))


def test_an_absolute_store_dir_of_the_primary_is_not_moved_aside(tmp_path):
    config = write(tmp_path, "node1", 21000, create_identity()) / "nats.config"
    config.write_text(re.sub("store_dir: .*", f'store_dir: "{tmp_path}/disk"', config.read_text()))
    store = tmp_path / "disk/jetstream"
    store.mkdir(parents=True)
    nodes = [str(tmp_path / name) for name in ("node1", "node2", "node3")]
    done = doctor("join", *nodes, "--config-only", "--yes", f"--journal={tmp_path}/journal")
    assert store.is_dir()
    assert "which node1 uses" in " ".join(done.err.split())
