"""Import of nats-py without the parts that a diagnosis does not use: they take two thirds of the time.

Its client imports the JetStream API, and ``importlib.metadata`` to learn its own version. Both are hidden from it
during the import. The first use of ``nats.js`` imports that package as usual.
"""

from __future__ import annotations

import importlib
import os
import sys
from pathlib import Path
from types import ModuleType
from typing import Final

_UNUSED: Final = ("nats.js", "importlib.metadata")
_METADATA: Final = ("nats_py-", ".dist-info")


def import_client() -> None:
    """Import ``nats``, unless it has been imported. Call it while no other thread imports."""
    if "nats" in sys.modules:
        return
    hidden = {name: ModuleType(name) for name in _UNUSED if name not in sys.modules}
    sys.modules.update(hidden)
    try:
        package = importlib.import_module("nats")
    finally:
        for name in hidden:
            del sys.modules[name]
    vars(package)["__getattr__"] = _import_jetstream
    if "importlib.metadata" in hidden and (version := _installed_version(package)) is not None:
        # servers list it with each connection
        package.aio.client.__version__ = version


def _import_jetstream(name: str) -> ModuleType:
    if name != "js":
        raise AttributeError(f"module 'nats' has no attribute {name!r}")
    return importlib.import_module("nats.js")


def _installed_version(package: ModuleType) -> str | None:
    """Return the version in the name of the package's metadata directory; ``None`` in an archive."""
    start, end = _METADATA
    try:
        names = os.listdir(Path(package.__path__[0]).parent)  # noqa: PTH208 - paths take ten times as long
    except OSError:
        return None
    return next((each[len(start) : -len(end)] for each in names if each.startswith(start) and each.endswith(end)), None)
