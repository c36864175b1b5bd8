"""Mistakes that a seed draws from the files of a node. This module knows nothing about the doctor's checks."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import subprocess
import time
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from random import Random

from symphony_doctor.lab import buckets

from .entries import FORMATS, draw_entry, misspelled
from .hosts import Site
from .losses import Loss
from .mistake import Mistake
from .service_mistakes import change_unit, start_by_hand
from .shapes import COMPOSE, KUBERNETES, Shape
from .symphony import UNAVAILABLE
from .tls_mistakes import change_tls_file, let_expire, new_certificates, renew_wrongly

_IN_CONTAINERS = (COMPOSE, KUBERNETES)
_FULL_FOR = 4.0
_BULK = bytes(200_000)
_LOST_MACHINE = r"wizard|not set up|empty store|\b(is|are) down|unreachable"
_HALTED = r"\b(is|are) down|stopped|suspended|not respond"
_STORE = r"\bstor(e|age)|\bdata\b|meta group|Raft"


class Mistakes:
    """The mistakes of one seed in one cluster."""

    def __init__(self, site: Site, random: Random) -> None:
        self._site = site
        self._random = random
        self._accounts = {account.key: account.name for account in site.keys.users}
        self._accounts |= {site.keys.identity.system.key: "SYS", site.keys.identity.symphony.key: "symphony"}

    def make(self, node: str) -> Mistake:
        """Make one mistake on a node. Stopped nodes can include others."""
        kinds: dict[Callable[[str], Mistake], int] = {
            # in a shared file, it would be a mistake on all nodes
            self._change_entry: 0 if self._site.shape.has_shared_files else 9,
            self._change_file: 4,
            self._change_directory: 3,
            self._fill_disk: 1,
            self._halt: 3,
        }
        kinds |= {partial(kind, self._site, self._random): weight for kind, weight in self._kinds_of_shape().items()}
        while True:
            (kind,) = self._random.choices(list(kinds), list(kinds.values()))
            # an earlier mistake, or the server, can have removed or broken what was drawn
            with contextlib.suppress(FileNotFoundError, ValueError, IndexError):
                return kind(node)

    def _kinds_of_shape(self) -> dict[Callable[[Site, Random, str], Mistake], int]:
        shape = self._site.shape
        kinds = {}
        if shape.has_tls and not shape.has_shared_files:
            kinds |= {change_tls_file: 3, renew_wrongly: 3, let_expire: 2}
        if shape != Shape() and shape.place not in _IN_CONTAINERS:
            kinds |= {change_unit: 4, start_by_hand: 2}
        return kinds

    def lose(self, loss: Loss) -> Mistake:
        """Wipe or replace machines."""
        # a service of Compose keeps its name, and so does a pod
        if loss.is_replaced and self._site.shape.place not in _IN_CONTAINERS:
            self._site.replace(loss.nodes)
            words = f"replace the machine by {', '.join(map(self._site.host_of, loss.nodes))}"
        else:
            self._site.wipe(loss.nodes)
            words = "delete the claim and the pod" if self._site.shape.place == KUBERNETES else "wipe the machine"
        return Mistake(
            loss.nodes, words, _LOST_MACHINE, instruction=new_certificates(self._site, loss.nodes), is_loss=True
        )

    def _change_entry(self, node: str) -> Mistake:
        """Drop, empty, misspell or copy a key or a block."""
        name = self._random.choice(("nats.config", "nats.config", "symphony.config"))
        path = self._site.configuration_of(node) / name
        peer = self._peer(node)
        own = FORMATS[name](path.read_text())
        other = FORMATS[name]((self._site.configuration_of(peer) / name).read_text())
        change = draw_entry(own, other, self._random)
        path.write_text(own.change(change.operation, change.key, other, change.place))
        words = self._named(f"in {name}, {change.words(peer)}")
        return Mistake((node,), words, f"{re.escape(name)}|{change.pattern}", file=name, setting=str(change.key[0]))

    def _change_file(self, node: str) -> Mistake:
        """Drop, empty, misspell, copy or cut a file of the configuration or of the data."""
        peer = self._peer(node)
        if self._random.random() < 0.5 and not self._site.shape.has_shared_files:
            root = self._site.configuration_of(node)
            peer_root = self._site.configuration_of(peer)
            path = root / self._random.choice(list(FORMATS))
        else:
            root = self._site.data_of(node)
            peer_root = self._site.data_of(peer)
            path = self._draw(path for path in self._data(node) if path.is_file())
        relative = path.relative_to(root)
        operation = self._random.choice(("drop", "empty", "misspell", "cut short", f"copy from {peer}"))
        if operation == "drop":
            path.unlink()
        elif operation == "empty":
            os.truncate(path, 0)
        elif operation == "misspell":
            path.rename(path.with_name(misspelled(path.name)))
        elif operation == "cut short":
            os.truncate(path, int(path.stat().st_size * self._random.uniform(0.1, 0.9)))
        else:
            path.write_bytes((peer_root / relative).read_bytes())
            os.chown(path, self._site.user, self._site.user)
        words = self._named(f"{operation}: the file {relative}")
        if path.name in FORMATS:
            return Mistake((node,), words, re.escape(path.name), file=path.name)
        return Mistake((node,), words, _sign_of_data(relative), damages=relative.parts[0])

    def _change_directory(self, node: str) -> Mistake:
        """Delete a directory of the data, or give it to root."""
        directory = self._draw(path for path in self._data(node) if path.is_dir())
        operation = self._random.choice(("delete",) if self._site.shape.runs_as_root else ("delete", "chown"))
        if operation == "delete":
            subprocess.run(["rm", "-rf", directory], capture_output=True, check=False)
        else:
            for path in (directory, *directory.rglob("*")):
                with contextlib.suppress(FileNotFoundError):
                    os.chown(path, 0, 0)
        relative = directory.relative_to(self._site.data_of(node))
        words = self._named(f"{operation} the directory {relative}")
        return Mistake(
            (node,), words, _sign_of_data(relative), damages=relative.parts[0] if operation == "delete" else ""
        )

    def _fill_disk(self, node: str) -> Mistake:
        with self._site.full_disk(node):
            asyncio.run(self._write_bulk())
            time.sleep(_FULL_FOR)
        return Mistake((node,), "fill the disk and free it again", f"disk|space|{_STORE}")

    async def _write_bulk(self) -> None:
        with contextlib.suppress(*UNAVAILABLE):
            async with asyncio.timeout(10), self._site.client("bob") as client:
                await buckets.put(client, f"$KV.{buckets.EXTENSION_BUCKETS[0]}.bulk", _BULK)

    def _halt(self, node: str) -> Mistake:
        """Stop, kill or freeze one node, or several."""
        commands = {"stop": "stop", "kill": "kill --signal=KILL", "freeze": "kill --signal=STOP"}
        if self._site.shape.place == KUBERNETES:
            # no command stops one pod, and the kubelet starts a killed container again at once
            del commands["stop"], commands["kill"]
        operation = self._random.choice(list(commands))
        others = [name for name in self._site.machines if name != node]
        nodes = tuple(sorted((node, *self._random.sample(others, self._random.choice((0, 0, 1, 2))))))
        for name in nodes:
            self._site.systemctl(name, commands[operation])
        return Mistake(nodes, operation, _HALTED, may_restart=False)

    def _peer(self, node: str) -> str:
        return self._random.choice([name for name in self._site.machines if name != node])

    def _data(self, node: str) -> list[Path]:
        roots = [self._site.data_of(node) / name for name in ("accounts", "storage")]
        return [path for root in roots if root.exists() for path in (root, *root.rglob("*"))]

    def _draw(self, paths: Iterable[Path]) -> Path:
        """Draw a depth first, or nearly all paths would be deep in a stream."""
        ordered = sorted(paths, key=lambda path: self._named(str(path)))
        depth = self._random.choice(sorted({len(path.parts) for path in ordered}))
        level = [path for path in ordered if len(path.parts) == depth]
        return level[int(self._random.random() * len(level))]

    def _named(self, text: str) -> str:
        """Replace the keys of accounts, which differ in each cluster, by their names."""
        for key, name in self._accounts.items():
            text = text.replace(key, name)
        return text


def _sign_of_data(path: Path) -> str:
    """Return the pattern of a sentence that names a path below the data directory, or the stream that it belongs to."""
    if path.parts[0] == "accounts":
        return r"JWT|resolver|accounts"
    # the name of a Raft group does not show its stream
    stream = re.search(r"/streams/([^/]+)", str(path))
    return f"{_STORE}|{stream[1] if stream else '[Ss]tream|[Cc]onsumer'}"
