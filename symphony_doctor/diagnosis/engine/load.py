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
from symphony_doctor.diagnosis.engine.isolation import Failure, attempt_each, describe_exception
from symphony_doctor.diagnosis.engine.providers import GROUP, Provider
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


class LoadedChecks(Struct, frozen=True):
    """The checks of a diagnosis sorted by code, and what could not be loaded."""

    checks: tuple[Check, ...]
    broken: tuple[LoadFailure, ...]
    of_probe: tuple[Check, ...] = ()
    """the checks that need the results of `probe`; no other command runs them"""

    @property
    def catalogue(self) -> tuple[Check, ...]:
        """Return the checks of all commands, sorted by code."""
        return tuple(sorted((*self.checks, *self.of_probe), key=lambda check: check.code))


def load(providers: Iterable[Provider], *, deadline: float = DEADLINE) -> LoadedChecks:
    """Import every provider, and return its checks together with all that could not be loaded.

    Of two checks with the same code or name, the first is used. A module fails if its import raises, or takes more
    than ``deadline`` seconds of CPU time. A provider without checks and without actions is a failure too.
    """
    registry = _CheckRegistry()
    for provider in providers:
        _register_provider(registry, provider, deadline)
    all_checks = [registry.by_code[code] for code in sorted(registry.by_code)]
    ordinary_checks = tuple(check for check in all_checks if Kind.PROBE not in check.needs)
    probe_checks = tuple(check for check in all_checks if Kind.PROBE in check.needs)
    return LoadedChecks(ordinary_checks, tuple(registry.failures), probe_checks)


def _register_provider(registry: _CheckRegistry, provider: Provider, deadline: float) -> None:
    """Import the modules of a provider, and add their checks and their import failures to the registry.

    A provider that has neither checks nor actions is recorded as a failure, unless a failed import explains that.
    """
    seems_empty = True
    for module in _import_modules(provider, deadline):
        if isinstance(module, LoadFailure):
            registry.failures.append(module)
            seems_empty = False
            continue
        checks = _checks_of(module)
        for check in checks:
            registry.add(check, provider.origin)
        if _has_actions(module) or checks:
            seems_empty = False
    if seems_empty:
        registry.failures.append(LoadFailure(provider.origin, "it contains no checks"))


def _has_actions(module: ModuleType) -> bool:
    return any(isinstance(value, Action) for value in vars(module).values())


class _CheckRegistry:
    """The checks that were loaded so far, each with a unique code and name, and the failures."""

    def __init__(self) -> None:
        self.by_code: dict[str, Check] = {}
        self.failures: list[LoadFailure] = []
        self._code_by_name: dict[str, str] = {}

    def add(self, check: Check, origin: str) -> None:
        """Register a check, or a failure if its code or name is taken. Meeting the same check again is harmless."""
        same_code = self.by_code.get(check.code)
        if same_code is not None:
            if same_code.function is not check.function:
                error = f"code {check.code} already belongs to a check of {same_code.origin}"
                self.failures.append(LoadFailure(origin, error))
        elif check.name in self._code_by_name:
            error = f"name {check.name} of {check.code} already belongs to {self._code_by_name[check.name]}"
            self.failures.append(LoadFailure(origin, error))
        else:
            self.by_code[check.code] = replace(check, origin=origin)
            self._code_by_name[check.name] = check.code


class LoadedActions(Struct, frozen=True):
    """The actions by name, and what could not be loaded."""

    actions: dict[str, Action]
    broken: tuple[LoadFailure, ...]


def load_actions(providers: Iterable[Provider]) -> LoadedActions:
    """Import every provider, and return its repair actions together with all that could not be loaded.

    Of two different actions with the same name, the first is used. One action may appear in several modules.
    """
    actions: dict[str, Action] = {}
    failures: list[LoadFailure] = []
    for provider in providers:
        for module in _import_modules(provider, DEADLINE):
            if isinstance(module, LoadFailure):
                failures.append(module)
                continue
            for action in _actions_of(module):
                registered = actions.get(action.name)
                if registered is None:
                    # an action of a plugin for version 1 of the API is converted, and raises RepairRefused where it
                    # cannot work
                    actions[action.name] = replace(adapted_action(action, RepairRefused), origin=provider.origin)
                # the same function, apart from that conversion, means the same action in another module
                elif inspect.unwrap(registered.apply) is not inspect.unwrap(action.apply):
                    error = f"action {action.name} already belongs to {registered.origin}"
                    failures.append(LoadFailure(provider.origin, error))
    return LoadedActions(actions, tuple(failures))


def _actions_of(module: ModuleType) -> list[Action]:
    """Return the actions among the public attributes of a module, sorted by the name of the attribute."""
    attributes = sorted(vars(module).items())
    return [value for name, value in attributes if isinstance(value, Action) and not name.startswith("_")]


def _checks_of(module: ModuleType) -> list[Check]:
    """Return the checks among the public attributes of a module, sorted by the name of the attribute."""
    checks = {name: value for name, value in vars(module).items() if isinstance(value, Check)}
    return [checks[name] for name in sorted(checks) if not name.startswith("_")]


def _import_modules(provider: Provider, deadline: float) -> Iterator[ModuleType | LoadFailure]:
    if provider.directory is not None:
        _install_package(provider.module, provider.directory)
    return _import_with_submodules(provider, [provider.module], deadline)


def _import_with_submodules(
    provider: Provider, names: list[str], deadline: float
) -> Iterator[ModuleType | LoadFailure]:
    """Import some modules of a provider, and yield each module or its failure. A package's public modules follow it.

    Only the built-in checks are searched at every depth. The subfolders of other providers can hold their tests.
    """
    results = attempt_each((partial(importlib.import_module, name) for name in names), deadline)
    for name, result in zip(names, results, strict=True):
        module = _validate_module(provider, name, result)
        yield module
        is_top_module = provider.module == name
        is_built_in = provider.module == GROUP
        may_descend = is_top_module or is_built_in
        if may_descend and not isinstance(module, LoadFailure) and hasattr(module, "__path__"):
            yield from _import_with_submodules(provider, _public_submodules(module), deadline)


def _public_submodules(package: ModuleType) -> list[str]:
    children = sorted(info.name for info in pkgutil.iter_modules(package.__path__))
    return [f"{package.__name__}.{child}" for child in children if not child.startswith("_")]


def _validate_module(provider: Provider, name: str, imported: ModuleType | Failure) -> ModuleType | LoadFailure:
    """Return an imported module, or a failure if its import failed, or if it needs a newer version of the check API."""
    label = name if provider.directory is None else f"{name.rpartition('.')[2]}.py"
    if isinstance(imported, Failure):
        return LoadFailure(provider.origin, f"{label} {_describe_import_failure(imported)}")
    needed_version = vars(imported).get("API_VERSION", api.VERSION)
    if not isinstance(needed_version, int):
        return LoadFailure(provider.origin, f"{label}: API_VERSION is {needed_version!r}; expected a whole number")
    if needed_version > api.VERSION:
        return LoadFailure(
            provider.origin,
            f"{label} needs version {needed_version} of the check API, but this doctor has version {api.VERSION}. "
            "Use a newer symphony-doctor",
        )
    return imported


def _describe_import_failure(failure: Failure) -> str:
    """Return why a module cannot be imported. If the check API lacks a name, advise a newer doctor."""
    error = failure.error
    if isinstance(error, ImportError) and error.name == api.__name__:
        message_without_path, _, _ = error.msg.partition(" (")
        return (
            f"cannot be imported: {message_without_path}. Version {api.VERSION} of the check API does not "
            "have it. Try a newer symphony-doctor"
        )
    # the message of a syntax error names the file and the line by itself
    reason = describe_exception(error) if isinstance(error, SyntaxError) else failure.text
    return f"cannot be imported: {reason}"


def _install_package(name: str, directory: Path) -> None:
    """Make a directory importable as the package ``name``, unless that package exists already."""
    if name in sys.modules:
        return
    spec = ModuleSpec(name, loader=None, is_package=True)
    spec.submodule_search_locations = [str(directory)]
    sys.modules[name] = importlib.util.module_from_spec(spec)
