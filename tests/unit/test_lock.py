"""requirements/ci.lock has a version within bounds of all that pyproject.toml asks for, and hashes of its files."""

from __future__ import annotations

import importlib.metadata
import re
import tomllib
from collections.abc import Iterator
from functools import cache

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.support.tools import ROOT

PIN = re.compile(
    r"^(?P<name>[a-z0-9-]+)==(?P<version>[^\s;]+)(?: ; [^\\]+)? \\\n(?P<hashes>(?:    --hash=sha256:.+\n)+)",
    re.MULTILINE,
)


@cache
def pins() -> dict[str, tuple[str, tuple[str, ...]]]:
    """Return version and hashes by name; every line of the lock that is no comment belongs to one of them."""
    text = (ROOT / "requirements" / "ci.lock").read_text(encoding="utf-8")
    found = {
        match["name"]: (match["version"], tuple(re.findall(r"sha256:([0-9a-f]{64})", match["hashes"])))
        for match in PIN.finditer(text)
    }
    assert [line for line in PIN.sub("", text).splitlines() if not line.startswith("#")] == []
    return found


def asked() -> Iterator[Requirement]:
    """Yield what pyproject.toml asks for to run, to try it on a lab, to test, to lint, to document and to build."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    yield from map(Requirement, project["project"]["dependencies"])
    for extra in project["project"]["optional-dependencies"].values():
        yield from map(Requirement, extra)
    for group in project["dependency-groups"].values():
        yield from map(Requirement, group)
    yield from map(Requirement, project["build-system"]["requires"])
    for line in (ROOT / "requirements" / "ci.in").read_text(encoding="utf-8").splitlines():
        if line.partition("#")[0].strip():
            yield Requirement(line.partition("#")[0].strip())


def test_all_that_the_project_asks_for_is_pinned_within_its_bounds() -> None:
    wanted = {canonicalize_name(requirement.name): requirement for requirement in asked()}

    assert len(wanted) > 30
    assert set(wanted) - set(pins()) == set(), "run tools/make_lock.sh"
    unfit = [str(requirement) for name, requirement in wanted.items() if pins()[name][0] not in requirement.specifier]
    assert unfit == [], "run tools/make_lock.sh"


def test_what_those_need_in_turn_is_pinned_too() -> None:
    needed: set[str] = set()
    open_ends = [(requirement.name, requirement.extras) for requirement in asked()]
    while open_ends:
        name, extras = open_ends.pop()
        if canonicalize_name(name) in needed:
            continue
        needed.add(canonicalize_name(name))
        try:
            requires = importlib.metadata.requires(name) or []
        except importlib.metadata.PackageNotFoundError:
            continue  # of a group that is not installed here
        open_ends.extend(
            (requirement.name, requirement.extras)
            for requirement in map(Requirement, requires)
            if requirement.marker is None or any(requirement.marker.evaluate({"extra": one}) for one in {"", *extras})
        )

    assert needed > {canonicalize_name(requirement.name) for requirement in asked()}
    assert needed - set(pins()) == set(), "run tools/make_lock.sh"


def test_every_version_is_held_by_hashes_of_its_files() -> None:
    assert len(pins()) > 50
    assert [name for name, (_, hashes) in pins().items() if not hashes or len(set(hashes)) != len(hashes)] == []


def test_the_lock_names_no_place_that_only_one_machine_knows() -> None:
    text = (ROOT / "requirements" / "ci.lock").read_text(encoding="utf-8")
    assert re.findall(r"--(?:extra-)?index-url|--find-links|https?://|file:", text) == []
