"""One mistake in the files of all nodes, as a deployment tool or a shared Secret makes it."""

from __future__ import annotations

import os
import re
from collections.abc import Collection
from functools import partial
from pathlib import Path
from random import Random

from symphony_doctor.lab import layout
from symphony_doctor.lab.identity import create_identity
from tests.support.identities import with_identity

from .entries import FORMATS, Change, draw_entry
from .hosts import Site
from .mistake import Instruction, Mistake

FIRST_SEED = 200_000
"""Earlier seeds have no such mistake, so that tests and published figures keep their meaning."""

Texts = dict[Path, str | None]
"""The content of configuration files; ``None`` for a file that is deleted."""


def is_deployment_seed(seed: int) -> bool:
    """Tell whether a seed has a mistake on all nodes in place of its others. Of any 30 in a row, ten have."""
    return seed >= FIRST_SEED and seed % 3 == 0


def deploy_mistake(site: Site, random: Random) -> Mistake:
    """Make one mistake in the files of all nodes, and restart none, one or all of them.

    No node keeps the right value. A person deploys the former files again, if a screen names what is wrong in them.
    """
    former = read_files(site)
    texts, words, patterns = draw_texts(site, random)
    write_files(site, texts)
    nodes = tuple(site.machines)
    restarted = random.choice(((), (random.choice(nodes),), nodes))
    for node in restarted:
        site.systemctl(node, "restart")
    if restarted:
        words += f", and restart {', '.join(restarted)}"
    restore = partial(write_files, site, {path: former[path] for path in texts})
    instruction = Instruction("deploys the former files again", patterns, restore, is_last_resort=True)
    files = sorted({path.name for path in texts})
    sign = "|".join((patterns[0], *map(re.escape, files)))
    return Mistake(nodes, words, sign, may_restart=False, instruction=instruction, file=files[0])


def draw_texts(site: Site, random: Random) -> tuple[Texts, str, tuple[str, ...]]:
    """Return files with a mistake, the mistake in words, and the patterns of a screen that names it."""
    (kind,) = random.choices((_change_entry, _change_identity, _change_file), (6, 2, 1))
    return kind(site, random)


def read_files(site: Site) -> Texts:
    return {path: path.read_text() for name in FORMATS for path in _paths(site, name)}


def write_files(site: Site, texts: Texts) -> None:
    for path, text in texts.items():
        if text is None:
            path.unlink(missing_ok=True)
        else:
            layout.write_private(path, text)
            os.chown(path, site.user, site.user)


def _paths(site: Site, name: str) -> list[Path]:
    return [site.configuration_of(node) / name for node in site.machines]


def _change_entry(site: Site, random: Random) -> tuple[Texts, str, tuple[str, ...]]:
    """Drop, empty or misspell a key or a block on all nodes, or give all of them that of the first node."""
    name = random.choice(("nats.config", "nats.config", "symphony.config"))
    first, second, *_ = (FORMATS[name](path.read_text()) for path in _paths(site, name))
    change = draw_entry(second, first, random)
    words = re.sub(r"A[A-Z2-7]{55}", "ACCOUNT", change.words("node1"))
    return with_change(site, name, change), f"in {name}, {words}", (change.pattern,)


def with_change(site: Site, name: str, change: Change) -> Texts:
    """Return the files of all nodes with a change. A copy comes from the first node."""
    configs = {path: FORMATS[name](path.read_text()) for path in _paths(site, name)}
    first = next(iter(configs.values()))
    return {path: config.change(change.operation, change.key, first, change.place) for path, config in configs.items()}


def _change_identity(site: Site, random: Random) -> tuple[Texts, str, tuple[str, ...]]:
    """Write the identity of another cluster into one file or both."""
    names = random.choice((tuple(FORMATS), tuple(FORMATS), ("nats.config",), ("symphony.config",)))
    words = f"write the identity of another cluster into {' and '.join(names)}"
    return with_other_identity(site, names), words, ("identity", "Restore")


def with_other_identity(site: Site, names: Collection[str]) -> Texts:
    """Return some files of all nodes with a new identity, and with all their other settings."""
    identity = create_identity()
    texts: Texts = {}
    for node in site.nodes:
        files = with_identity(site.configuration_of(node.name), node, identity)
        texts |= {path: text for path, text in files.items() if path.name in names}
    return texts


def _change_file(site: Site, random: Random) -> tuple[Texts, str, tuple[str, ...]]:
    """Drop, empty or cut a whole file on all nodes."""
    name = random.choice(list(FORMATS))
    operation = random.choice(("drop", "empty", "cut short"))
    share = random.uniform(0.1, 0.9) if operation == "cut short" else 0.0
    texts: Texts = {}
    for path in _paths(site, name):
        text = path.read_text()
        texts[path] = None if operation == "drop" else text[: int(len(text) * share)]
    return texts, f"{operation}: the file {name}", (re.escape(name),)
