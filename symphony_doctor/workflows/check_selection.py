"""Selection of checks: built-in ones, those of plugins, and those of a directory."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from symphony_doctor.common.errors import UnknownCode
from symphony_doctor.diagnosis.engine.load import LoadedChecks, load
from symphony_doctor.diagnosis.engine.providers import Provider, directory_provider, installed_providers
from symphony_doctor.diagnosis.engine.select import check_judging, select
from symphony_doctor.model.check import Check
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.judging import DEFAULT_JUDGING, Judging


def load_checks(directories: tuple[Path, ...] | None, judging: Judging = DEFAULT_JUDGING) -> LoadedChecks:
    """Load the installed checks and those in ``directories``, and validate the user's settings in ``judging``.

    A command that has no ``--checks-dir`` option passes ``None``. The settings may then name unknown codes, which can
    belong to checks in such a directory. Otherwise, these raise ``UnknownCode``.
    """
    loaded = load(providers(directories or ()))
    try:
        check_judging(judging, loaded.catalogue, allows_unknown=directories is None)
    except UnknownCode as error:
        raise _with_load_failures(error, loaded) from None
    return loaded


def providers(directories: tuple[Path, ...]) -> tuple[Provider, ...]:
    """Return the sources of checks: installed packages and the given directories."""
    return (*installed_providers(), *(directory_provider(directory) for directory in directories))


def not_loaded(loaded: LoadedChecks) -> tuple[str, ...]:
    """Return a message for each provider or check that failed to load."""
    return tuple(f"checks of {broken.origin}: {broken.error}" for broken in loaded.broken)


def choose(loaded: LoadedChecks, wanted: Iterable[str], ignored: Iterable[str]) -> tuple[Check, ...]:
    """Return the ``wanted`` checks without the ``ignored`` ones, each given by code, family (``CF``) or name.

    Raises ``UnknownCode`` for a wanted check that only `probe` runs, and for an unknown one. The latter error also
    lists the checks that failed to load.
    """
    wanted = tuple(wanted)
    for check in loaded.of_probe:
        family = check.code[:2]
        is_wanted = any(pattern.upper() in {check.code, family} or pattern == check.name for pattern in wanted)
        if is_wanted:
            raise UnknownCode(f"{check.code} is a check of {doctor_command('probe')}")
    try:
        return select(loaded.checks, wanted, ignored)
    except UnknownCode as error:
        raise _with_load_failures(error, loaded) from None


def _with_load_failures(error: UnknownCode, loaded: LoadedChecks) -> UnknownCode:
    """Add the checks that failed to load to an error: the unknown code may be one of theirs."""
    message = str(error)
    failures = not_loaded(loaded)
    if failures:
        message += ". Not loaded: " + "; ".join(failures)
    return UnknownCode(message)
