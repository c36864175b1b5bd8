"""A cluster under load on hosts of its own, new for each seed, and all that must be ended with it."""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from symphony_doctor.lab import control
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults import common
from symphony_doctor.lab.identity import user_name
from tests.support.namespaces import hosts
from tests.support.site import Site

ROOT = Path(__file__).parents[3]
BACKUPS = "backups"


@dataclass
class Arena:
    """``stack`` ends what a fault started; ``backups`` holds each node's directory as it was once."""

    site: Site
    stack: contextlib.ExitStack
    backups: Path

    @property
    def lab(self) -> Lab:
        """The cluster."""
        return self.site.lab

    def background(self, *command: str, directory: Path = ROOT) -> subprocess.Popen[bytes]:
        """Start a program that is killed at the end."""
        process = subprocess.Popen(
            command,
            cwd=directory,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)
        return process


@contextlib.contextmanager
def arena(size: int) -> Iterator[Arena]:
    """Build hosts, a cluster on them and load; everything is thrown away at the end of the block."""
    with tempfile.TemporaryDirectory(prefix="chaos-") as folder, hosts(size) as made:
        lab = asyncio.run(Lab.create(Path(folder) / "lab", addresses=made.nodes(), user_accounts=1))
        try:
            with contextlib.ExitStack() as stack:
                built = Arena(Site(lab, made), stack, Path(folder) / BACKUPS)
                owner = lab.keys.users[0].name
                servers = [node.client_url for node in lab.nodes]
                built.background(
                    sys.executable, "-m", "tests.measure.chaos.load", str(lab.credentials_of(owner)), *servers
                )
                yield built
        finally:
            asyncio.run(lab.stop())


async def grow_old(built: Arena) -> None:
    """Copy the nodes' directories, then go on: an account is added and a setting is changed everywhere."""
    lab = built.lab
    for node in lab.nodes:
        # a copy of a node that runs: what was deleted meanwhile is not in it
        with contextlib.suppress(shutil.Error):
            shutil.copytree(node.directory, built.backups / node.name)
    name = user_name(len(lab.keys.users))
    lab.add_account(name)
    async with lab.system_client() as system:
        await control.push_account(system, common.user(lab, name).jwt, expect=len(lab.nodes))
    for node in lab.nodes:
        common.edit_symphony_config(lab, node.name, "rbac.admin_group", "admins-of-today")
        os.utime(node.directory / "symphony.config", (0, 0))  # as if the node had started with this file
