"""Writes docs/reference/licences.md: under what licence each package is that the lock names.

``python tools/make_licences.py`` writes it, in an environment that has all of the lock. ``--check`` writes nothing, and
says whether it is stale.
"""

from __future__ import annotations

import importlib.metadata
import re
import sys
from collections.abc import Iterator
from pathlib import Path

from packaging.markers import Marker
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

sys.path.append(str(Path(__file__).parents[1]))  # last: the installed package stands before the tree
from tools.generated import ROOT, write_stale

PAGE = ROOT / "docs" / "reference" / "licences.md"
_PIN = re.compile(r"^([a-z0-9-]+)==[^\s;]+(?: ; ([^\\]+))? \\$", re.MULTILINE)
_FAMILIES = ("LGPL", "GPL", "MPL", "Mozilla", "Apache", "BSD", "MIT", "PSF", "Python Software Foundation")
_SAME = {"Mozilla": "MPL", "Python Software Foundation": "PSF"}
_HEAD = """\
# Licences

The doctor itself is under the Apache License 2.0. This is under what its dependencies are, by their own metadata; which
versions are used stands in `requirements/ci.lock`.
<!-- Written by tools/make_licences.py. -->
"""


def pinned() -> tuple[str, ...]:
    """Return the packages of the lock that are for this kind of machine."""
    text = (ROOT / "requirements" / "ci.lock").read_text(encoding="utf-8")
    return tuple(name for name, marker in _PIN.findall(text) if not marker or Marker(marker).evaluate())


def needed(name: str = "symphony-doctor", extras: frozenset[str] = frozenset({"fast", "lab"})) -> frozenset[str]:
    """Return what a package needs to run, and what that needs in turn."""
    found: set[str] = set()
    waiting = [(name, extras)]
    while waiting:
        name, extras = waiting.pop()
        for each in _requirements(name, extras):
            if canonicalize_name(each.name) not in found:
                found.add(canonicalize_name(each.name))
                waiting.append((each.name, frozenset(each.extras)))
    return frozenset(found)


def _requirements(name: str, extras: frozenset[str]) -> Iterator[Requirement]:
    for each in map(Requirement, importlib.metadata.requires(name) or ()):
        if each.marker is None or any(each.marker.evaluate({"extra": extra}) for extra in {"", *extras}):
            yield each


def licence(name: str) -> str:
    """Return the licence that an installed package names, in the words of its metadata."""
    said = importlib.metadata.metadata(name).get_all
    classifiers = [each.rpartition(" :: ")[2] for each in said("Classifier") or () if "License ::" in each]
    words = " ".join(said("License-Expression") or ()) or " or ".join(classifiers) or " ".join(said("License") or ())
    # pyrage names its licence only in the first line of the file
    words = words or (importlib.metadata.distribution(name).read_text("licenses/LICENSE") or "").partition("\n")[0]
    if not families(words):
        raise SystemExit(f"{name} names no licence that is known: {words[:80]!r}")
    return " ".join(words.split())


def families(words: str) -> frozenset[str]:
    """Return the kinds of licences that are named: versions of a package write the same one in several ways."""
    found = {each for each in _FAMILIES if re.search(rf"\b{each}", words)}
    found |= {"LGPL"} if "Lesser General Public" in words else set()
    return frozenset(_SAME.get(each, each) for each in found)


def page() -> str:
    """Return the page."""
    to_run = needed()
    tables = (
        ("To run, with the extras `fast` and `lab`", [name for name in pinned() if name in to_run]),
        ("To build, test, lint and document", [name for name in pinned() if name not in to_run]),
    )
    parts = [_HEAD]
    for title, names in tables:
        rows = "\n".join(f"| {name} | {licence(name)} |" for name in names)
        parts.append(f"## {title}\n\n| package | licence |\n|---|---|\n{rows}\n")
    return "\n".join(parts)


if __name__ == "__main__":
    raise SystemExit(write_stale({PAGE: page()}, (), sys.argv[1:]))
