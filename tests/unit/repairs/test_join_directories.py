"""A join refuses nodes that share a directory."""

import asyncio
import re
from contextlib import nullcontext

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.join.directories import require_own_directories
from symphony_doctor.common.errors import InputError
from symphony_doctor.lab.identity import create_identity
from tests.support.program import doctor
from tests.support.shell_tools import TOOLS, install_tools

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


@pytest.mark.parametrize("tools", TOOLS)
def test_a_store_that_does_not_exist_yet_is_recognised(tmp_path, tools):
    environment = install_tools(tools, tmp_path / "programs")
    nodes = [with_environment(node, environment) for node in planned_nodes(tmp_path)]
    asyncio.run(require_own_directories(nodes))

    (tmp_path / "disk").mkdir()
    for name in ("node2", "node3"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "storage").symlink_to(tmp_path / "disk")
    with pytest.raises(InputError, match=r"node2: .* leads to .*/disk/jetstream, which node3 uses"):
        asyncio.run(require_own_directories(nodes))


@pytest.mark.parametrize("source", ["files.example.com:/export", "/dev/sda1"])
def test_equal_inodes_of_two_hosts_are_one_directory_only_on_a_file_server(tmp_path, source):
    """On a disk, they are those of a cloned machine."""
    nodes = []
    for node in planned_nodes(tmp_path)[:2]:
        programs = tmp_path / f"programs-{node.name}"
        programs.mkdir()
        for program, output in (("cat", f"kernel of {node.name}"), ("df", f"Filesystem\n{source} 1 1 1 1% /")):
            (programs / program).write_text(f"#!/bin/sh\necho '{output}'\n")
            (programs / program).chmod(0o755)
        nodes.append(with_environment(node, {"PATH": f"{programs}:/usr/bin:/bin"}))
    (tmp_path / "node2").symlink_to(tmp_path / "node1")

    with pytest.raises(InputError, match="which node1 uses") if ":" in source else nullcontext():
        asyncio.run(require_own_directories(nodes))


def with_environment(node, environment):
    shell = replace(node.shell, environment=environment)
    return replace(node, before=replace(node.before, shell=shell), after=replace(node.after, shell=shell))
