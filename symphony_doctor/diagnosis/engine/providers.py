"""Where checks come from: this package, installed packages and directories. None of them is imported here."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

from msgspec import Struct

from symphony_doctor import __version__

GROUP = "symphony_doctor.checks"
"""The group of entry points, and by the same name the package of the built-in checks."""


class Provider(Struct, frozen=True):
    """A place that checks come from: a module's dotted name and what to call its origin."""

    module: str
    origin: str
    directory: Path | None = None


BUILT_IN_ORIGIN = f"symphony-doctor {__version__}"
BUILT_IN_ACTIONS = Provider("symphony_doctor.changes.repairs.actions", "symphony-doctor")


def installed_providers() -> tuple[Provider, ...]:
    """Return a provider for each installed package of checks: the built-in one first, the others by name.

    Such a package has an entry point in ``GROUP``, ``symphony_doctor.checks``, which is also the module of the built-in
    checks. These are recognised by that module, because anybody can name an entry point ``builtin``. If no other
    distribution can have checks, the slow search for entry points is skipped.
    """
    if not _others_have_checks(sys.path):
        return (Provider(GROUP, BUILT_IN_ORIGIN),)
    from importlib.metadata import entry_points  # noqa: PLC0415 - its import costs as much as that of all checks

    sortable = []
    for point in entry_points(group=GROUP):
        is_third_party = point.value != GROUP
        distribution = point.dist
        origin = f"{distribution.name} {distribution.version}" if distribution else point.value
        sortable.append((is_third_party, point.name, point.value, origin if is_third_party else BUILT_IN_ORIGIN))
    return tuple(Provider(module, origin) for _, _, module, origin in sorted(sortable))


def _others_have_checks(places: Iterable[str]) -> bool:
    """Tell whether another distribution may have checks: one that names the group, or an archive of packages."""
    for place in map(Path, places):
        if place.is_file():
            # the single executable file contains the built-in checks alone
            if place == Path(sys.executable):
                continue
            return True
        if any(map(_declares_checks, _metadata_in(place))):
            return True
    return False


def _metadata_in(place: Path) -> Iterator[str]:
    """Yield the folders NAME-VERSION.dist-info or .egg-info of other distributions."""
    names = os.listdir(place) if place.is_dir() else []  # noqa: PTH208 - paths take ten times as long
    return (f"{place}/{name}" for name in names if "-" in name and not name.startswith("symphony_doctor-"))


def _declares_checks(metadata: str) -> bool:
    try:
        with open(f"{metadata}/entry_points.txt", "rb") as file:  # noqa: PTH123
            return GROUP.encode() in file.read()
    except OSError:
        return False


def directory_provider(directory: Path) -> Provider:
    """Return the provider for a directory of check modules, as ``--checks-dir`` names it.

    The directory becomes a package with a name derived from its path, so that relative imports work
    and two directories never share a module.
    """
    import hashlib  # noqa: PLC0415 - for a directory alone

    resolved = directory.resolve()
    digest = hashlib.sha256(str(resolved).encode()).hexdigest()[:12]
    return Provider(f"_symphony_doctor_checks_{digest}", str(directory), resolved)
