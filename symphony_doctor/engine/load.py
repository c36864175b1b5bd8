"""Finds the checks: built-in ones, installed ones and directories, all by one mechanism.

A source of checks is a package or a module; each public module of a package is imported, and the
attributes that are ``Check`` are collected. Whatever goes wrong there is a value, never an exception.
"""

from __future__ import annotations

import importlib
import importlib.util
import inspect
import pkgutil
import sys
from collections.abc import Iterable, Iterator
from functools import partial
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import ModuleType

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor import api
from symphony_doctor.engine.isolation import Failure, attempt_each, describe_exception
from symphony_doctor.engine.providers import GROUP, Provider
from symphony_doctor.legacy.api import adapted_action
from symphony_doctor.model.action import Action, RepairRefused
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import Kind

DEADLINE = 10.0
"""Seconds of CPU time that the import of one module of checks may take."""


class LoadFailure(Struct, frozen=True):
    """A provider or check that cannot be used, and why. The rest is loaded all the same."""

    origin: str
    error: str


class Loaded(Struct, frozen=True):
    """The checks of a diagnosis sorted by code, and what could not be loaded."""

    checks: tuple[Check, ...]
    broken: tuple[LoadFailure, ...]
    of_probe: tuple[Check, ...] = ()
    """the checks that need the results of `probe`; no other command runs them"""

    @property
    def catalogue(self) -> tuple[Check, ...]:
        """Return the checks of all commands, sorted by code."""
        return tuple(sorted((*self.checks, *self.of_probe), key=lambda each: each.code))


def load(providers: Iterable[Provider], *, deadline: float = DEADLINE) -> Loaded:
    """Import every provider and collect its checks; the first check with a code keeps it.

    A module that takes longer than ``deadline`` seconds of CPU time to import is broken as one that raises is.
    """
    checks: dict[str, Check] = {}
    names: dict[str, str] = {}
    broken: list[LoadFailure] = []
    for provider in providers:
        is_empty = True
        for item in _modules(provider, deadline):
            if isinstance(item, LoadFailure):
                broken.append(item)
                is_empty = False
                continue
            is_empty = is_empty and not any(isinstance(value, Action) for value in vars(item).values())
            for check in _checks_of(item):
                is_empty = False
                taken = _taken(check, checks, names)
                if taken is None:
                    checks[check.code] = replace(check, origin=provider.origin)
                    names[check.name] = check.code
                elif taken:
                    broken.append(LoadFailure(provider.origin, taken))
        if is_empty:
            broken.append(LoadFailure(provider.origin, "it contains no checks"))
    every = [checks[code] for code in sorted(checks)]
    of_probe = tuple(each for each in every if Kind.PROBE in each.needs)
    return Loaded(tuple(each for each in every if Kind.PROBE not in each.needs), tuple(broken), of_probe)


def _taken(check: Check, checks: dict[str, Check], names: dict[str, str]) -> str | None:
    """Say who has the check's code or name; nothing where it is the very same check, met a second time."""
    other = checks.get(check.code)
    if other is not None:
        is_same = other.function is check.function
        return "" if is_same else f"code {check.code} already belongs to a check of {other.origin}"
    if check.name in names:
        return f"name {check.name} of {check.code} already belongs to {names[check.name]}"
    return None


class LoadedActions(Struct, frozen=True):
    """The actions by name, and what could not be loaded."""

    actions: dict[str, Action]
    broken: tuple[LoadFailure, ...]


def load_actions(providers: Iterable[Provider]) -> LoadedActions:
    """Collect the actions of every provider, as its checks are; the first action with a name keeps it."""
    actions: dict[str, Action] = {}
    broken: list[LoadFailure] = []
    for provider in providers:
        for item in _modules(provider, DEADLINE):
            if isinstance(item, LoadFailure):
                broken.append(item)
                continue
            for name, value in sorted(vars(item).items()):
                if not isinstance(value, Action) or name.startswith("_"):
                    continue
                taken = actions.get(value.name)
                if taken is None:
                    actions[value.name] = replace(adapted_action(value, RepairRefused), origin=provider.origin)
                elif inspect.unwrap(taken.apply) is not inspect.unwrap(value.apply):
                    broken.append(
                        LoadFailure(provider.origin, f"action {value.name} already belongs to {taken.origin}")
                    )
    return LoadedActions(actions, tuple(broken))


def _checks_of(module: ModuleType) -> Iterator[Check]:
    found = {name: value for name, value in vars(module).items() if isinstance(value, Check)}
    return (found[name] for name in sorted(found) if not name.startswith("_"))


def _modules(provider: Provider, deadline: float) -> Iterator[ModuleType | LoadFailure]:
    if provider.directory is not None:
        _install_package(provider.module, provider.directory)
    return _imported(provider, [provider.module], deadline)


def _imported(provider: Provider, names: list[str], deadline: float) -> Iterator[ModuleType | LoadFailure]:
    modules = attempt_each((partial(importlib.import_module, name) for name in names), deadline)
    for name, imported in zip(names, modules, strict=True):
        module = _usable(provider, name, imported)
        yield module
        # the folders of other providers can hold their tests
        if provider.module in {name, GROUP} and not isinstance(module, LoadFailure) and hasattr(module, "__path__"):
            inner = sorted(info.name for info in pkgutil.iter_modules(module.__path__) if not info.name.startswith("_"))
            yield from _imported(provider, [f"{module.__name__}.{each}" for each in inner], deadline)


def _usable(provider: Provider, name: str, imported: ModuleType | Failure) -> ModuleType | LoadFailure:
    label = name if provider.directory is None else f"{name.rpartition('.')[2]}.py"
    if isinstance(imported, Failure):
        return LoadFailure(provider.origin, f"{label} {_why(imported)}")
    wanted = vars(imported).get("API_VERSION", api.VERSION)
    if not isinstance(wanted, int):
        return LoadFailure(provider.origin, f"{label}: API_VERSION is {wanted!r}; expected a whole number")
    if wanted > api.VERSION:
        return LoadFailure(
            provider.origin,
            f"{label} needs version {wanted} of the check API, but this doctor has version {api.VERSION}. "
            "Use a newer symphony-doctor",
        )
    return imported


def _why(failure: Failure) -> str:
    error = failure.error
    if error is None:
        return f"cannot be imported: {failure.text}"
    if isinstance(error, ImportError) and error.name == api.__name__:
        return (
            f"cannot be imported: {error.msg.partition(' (')[0]}. Version {api.VERSION} of the check API does not "
            "have it. Try a newer symphony-doctor"
        )
    # the words of a syntax error name file and line by themselves
    what = describe_exception(error) if isinstance(error, SyntaxError) else failure.text
    return f"cannot be imported: {what}"


def _install_package(name: str, directory: Path) -> None:
    if name in sys.modules:
        return
    spec = ModuleSpec(name, loader=None, is_package=True)
    spec.submodule_search_locations = [str(directory)]
    sys.modules[name] = importlib.util.module_from_spec(spec)
