"""Takes single mistakes back, without the doctor."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
from dataclasses import dataclass
from pathlib import Path

from tests.hosts.machine import SERVICE_USER

from .hosts import Site
from .mistake import UNIT, Mistake
from .service_mistakes import write_unit

Files = dict[Path, tuple[bytes, int]]
"""The configuration and TLS files of all nodes, each with its content and its owner."""


def read_files(site: Site) -> Files:
    folders = {site.configuration_of(node) for node in site.shape.nodes}
    paths = [path for folder in folders for pattern in ("*.config", "tls/*") for path in folder.glob(pattern)]
    return {path: (path.read_bytes(), path.stat().st_uid) for path in paths}


@dataclass(frozen=True)
class MadeMistake:
    """A mistake, with the former state of the files that it has changed."""

    mistake: Mistake
    former_files: Files

    @classmethod
    def since(cls, before: Files, mistake: Mistake, site: Site) -> MadeMistake:
        now = read_files(site)
        return cls(mistake, {path: state for path, state in before.items() if now.get(path) != state})


def can_undo(site: Site, mistake: Mistake) -> bool:
    """Tell whether the machines of a mistake are still there."""
    return site.replacements.keys().isdisjoint(mistake.nodes)


def undo(site: Site, made: MadeMistake) -> None:
    """Put the files back, and restart the nodes. A damaged store is emptied, so that the node copies it again."""
    mistake = made.mistake
    for path, (content, owner) in made.former_files.items():
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(content)
        path.chmod(0o600)
        os.chown(path, owner, owner)
    for node in mistake.nodes:
        if mistake.file == UNIT:
            write_unit(site, node, site.unit_text(node))
        _stop(site, node)
        data = site.data_of(node)
        if mistake.damages == "accounts":
            peer = next(name for name in site.shape.nodes if name != node)
            shutil.copytree(site.data_of(peer) / "accounts", data / "accounts", dirs_exist_ok=True)
        elif mistake.damages == "storage":
            shutil.rmtree(data / "storage/jetstream", ignore_errors=True)
        subprocess.run(["chown", "-RL", f"{SERVICE_USER}:{SERVICE_USER}", data], capture_output=True, check=False)
    for node in mistake.nodes:
        site.systemctl(node, "start")


def _stop(site: Site, node: str) -> None:
    """End the server of a node, also one that is suspended or was started by hand."""
    server = site.process_of(node)
    server.send(signal.SIGCONT)
    site.systemctl(node, "kill --signal=CONT")
    site.systemctl(node, "stop")
    server.send(signal.SIGKILL)
