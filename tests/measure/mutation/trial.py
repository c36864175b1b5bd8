"""One mutant in a process of its own, forked with all imports done: some tenths of a second each."""

from __future__ import annotations

import ast
import importlib
import importlib.abc
import importlib.machinery
import importlib.util
import os
import pkgutil
import re
import resource
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from types import CodeType, ModuleType
from typing import Final

import pytest

ROOT: Final = Path(__file__).parents[3]
_UNIT: Final = ROOT / "tests" / "unit"
_OWN: Final = {
    "redaction": ("test_redaction.py",),
    "leaks": ("test_leaks.py", "test_redaction.py"),
    "find": (
        "formats/test_secret_values.py",
        "test_redaction.py",
        "formats/test_secret_scan.py",
        "formats/test_symphony_config.py",
    ),
    "scan": ("formats/test_secret_scan.py",),
}
_OF_SECRETS: Final = (
    "formats/test_secret_values.py",
    "formats/test_secret_detector.py",
    "formats/test_secret_scan.py",
    "formats/test_harmless.py",
    "formats/test_document_texts.py",
    "formats/test_symphony_config.py",
    "test_redaction.py",
    "test_leaks.py",
)
DIRECTORIES: Final = tuple(
    ROOT / each
    for each in (
        "checks",
        "symphony_doctor/formats/secrets",
        "symphony_doctor/sources/bundles",
    )
)
"""What a run without arguments changes."""
_WARMED: Final = ("-W", "ignore::pytest.PytestAssertRewriteWarning")  # what is imported beforehand
_CODE: Final = re.compile(r'^    "([A-Z]{2,3}\d{3})",|@check\("([A-Z]{2,3}\d{3})"', re.MULTILINE)


def modules_in(paths: Sequence[Path]) -> list[Path]:
    """Return the files that are named, and every module of the directories that are named."""
    found = (sorted(path.rglob("*.py")) if path.is_dir() else [path] for path in paths)
    return [each.resolve() for files in found for each in files if each.stem != "__init__"]


def unit_tests_of(path: Path) -> tuple[Path, ...]:
    """Return the unit tests of a module: of checks, those that name a code of it, its namesake first."""
    if path.parent.name == "secrets":
        return tuple(_UNIT / name for name in _OWN.get(path.stem, _OF_SECRETS))
    if path.parent.name == "bundles":
        # what holds for any value is many tests, and of how values are written alone
        every = path.stem in {"codec", "stores"}
        tests = sorted(test for test in (_UNIT / "bundles").glob("test_*.py") if every or test.stem != "test_codec")
        return (*tests, _UNIT / "assemble" / "test_several_bundles.py")
    codes = _codes(path)
    namesake = f"test_{path.stem}"
    check_tests = sorted((_UNIT / "checks").glob("test_*.py"), key=lambda test: (test.stem != namesake, test))
    return tuple(test for test in check_tests if not codes or any(code in test.read_text() for code in codes))


def _codes(path: Path) -> set[str]:
    """Return the codes of a module's checks; of one that checks share, those of all modules that import it."""
    codes = {first or second for first, second in _CODE.findall(path.read_text())}
    if not codes:
        for other in (ROOT / "checks").rglob("*.py"):
            module = f".{path.stem}" if other.parent == path.parent else f"..{path.parent.name}.{path.stem}"
            if f"from {module} import" in other.read_text():
                codes |= _codes(other)
    return codes


def name_of(path: Path) -> str:
    """Return the name under which a file is imported: `checks/` is `symphony_doctor.checks`."""
    parts = path.resolve().relative_to(ROOT).with_suffix("").parts
    return ".".join(parts if parts[0] == "symphony_doctor" else ("symphony_doctor", *parts))


def warm_up(name: str) -> None:
    """Import what every trial needs, and nothing that has imported the module to be changed."""
    package = importlib.import_module("symphony_doctor")
    for found in pkgutil.walk_packages(package.__path__, "symphony_doctor."):
        if (
            not found.name.startswith(("symphony_doctor.checks", "symphony_doctor.lab"))
            and "__main__" not in found.name
        ):
            importlib.import_module(found.name)
    importlib.import_module("hypothesis")
    forgotten = "symphony_doctor.checks" if name.startswith("symphony_doctor.checks") else "symphony_doctor"
    for module in [*sys.modules]:
        if module == forgotten or module.startswith(f"{forgotten}."):
            del sys.modules[module]


class _Loader(importlib.machinery.SourceFileLoader):
    """Gives a changed tree where the file would be compiled."""

    def __init__(self, name: str, path: str, tree: ast.Module) -> None:
        super().__init__(name, path)
        self.tree = tree

    def get_code(self, fullname: str) -> CodeType:  # noqa: ARG002
        return compile(self.tree, self.path, "exec")


class _Finder(importlib.abc.MetaPathFinder):
    def __init__(self, name: str, path: Path, tree: ast.Module) -> None:
        self.name = name
        self.path = path
        self.tree = tree

    def find_spec(
        self,
        fullname: str,
        path: Sequence[str] | None,  # noqa: ARG002
        target: ModuleType | None = None,  # noqa: ARG002
    ) -> importlib.machinery.ModuleSpec | None:
        if fullname != self.name:
            return None
        loader = _Loader(fullname, str(self.path), self.tree)
        return importlib.util.spec_from_file_location(fullname, self.path, loader=loader)


def start(path: Path, tree: ast.Module, tests: tuple[Path, ...], seconds: int) -> int:
    """Run the tests on a changed module in a new process; its id is returned, its status is 0 if all pass."""
    process = os.fork()
    if process:
        return process
    status = 70
    try:
        nothing = os.open(os.devnull, os.O_RDWR)
        for stream in range(3):
            os.dup2(nothing, stream)
        # a mutant that never ends, or eats the memory, is killed by the kernel
        resource.setrlimit(resource.RLIMIT_CPU, (seconds, seconds + 1))
        resource.setrlimit(resource.RLIMIT_AS, (3 << 30, 3 << 30))
        sys.meta_path.insert(0, _Finder(name_of(path), path, tree))
        options = [
            "-x",
            "-q",
            "-p",
            "no:cacheprovider",
            "-p",
            "no:xdist",
            *_WARMED,
            "-o",
            "addopts=--import-mode=importlib",
        ]
        status = int(pytest.main([*options, *map(str, tests)]))
        if status == 0 and (codes := _codes(path)):
            # what holds for every check is asked last: it is many tests
            status = int(pytest.main([*options, "-k", " or ".join(codes), str(_UNIT / "test_all_checks.py")]))
    finally:
        os._exit(status)


def statuses(started: dict[int, int], wall: float) -> Iterator[tuple[int, int]]:
    """Wait for one of the trials and give its key and status; one that sleeps beyond the time is killed."""
    end = time.monotonic() + wall
    while True:
        for process in tuple(started):
            done, status = os.waitpid(process, os.WNOHANG)
            if done:
                yield started.pop(process), status
                return
        if time.monotonic() > end:
            os.kill(next(iter(started)), 9)
        time.sleep(0.005)
