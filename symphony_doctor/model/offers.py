"""How commands of the doctor are written for the shell that started it.

Code names the doctor ``PROGRAM``. A line for a person begins with the launcher, which starts the doctor in that
person's shell. The launcher is put in where a command becomes text, so no output is searched, and no name from a
cluster is rewritten.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

PROGRAM: Final = "symphony-doctor"

_OF_CLUSTER: Final = frozenset(
    ("run", "why", "timeline", "verify", "probe", "streams", "fix", "fix undo", "credentials", "ok-to-stop")
) | {"restart", "remove-node", "backup save", "backup restore"}
"""The commands that take the options which select a cluster."""

_WITH_JOURNAL: Final = frozenset(("fix", "fix undo", "fix log"))
_GROUPS: Final = frozenset(("backup", "bundle", "checks", "fix", "lab"))


class Launcher(Struct, frozen=True):
    """The beginning of a command line that starts the doctor in the user's shell, such as ``sudo symphony-doctor``."""

    as_now: tuple[str, ...] = (PROGRAM,)
    """with the rights of this process"""
    as_root: tuple[str, ...] = ("sudo", PROGRAM)
    with_sudo_option: tuple[str, ...] = (PROGRAM,)
    """for a command with ``--sudo``, which needs no sudo in front"""
    is_under_sudo: bool = False
    """the doctor is root for an ordinary user; root may have no login on other hosts"""
    needs_sudo: bool = False
    """the shell is that of an ordinary user, and the doctor has root's rights"""
    lacks_sudo: bool = False
    """the user is root, and sudo is not installed"""


class CarriedOptions(Struct, frozen=True):
    """The options of the running command that an offered command repeats."""

    cluster: tuple[str, ...] = ()
    journal: tuple[str, ...] = ()
    services: tuple[str, ...] = ()
    backup: tuple[str, ...] = ()
    """the directory of the backup that was opened"""
    checks: tuple[str, ...] = ()
    """the options that load the user's own checks and actions"""
    reads_bundles: bool = False
    """the cluster is a customer's, so commands for it run in another shell"""


class _Current:
    """The values for this process. A context variable would not reach the threads that run checks."""

    launcher = Launcher()
    carried = CarriedOptions()


@contextmanager
def launched_by(launcher: Launcher) -> Iterator[None]:
    """Write commands with ``launcher`` until the block ends."""
    before = _Current.launcher
    _Current.launcher = launcher
    try:
        yield
    finally:
        _Current.launcher = before


@contextmanager
def carrying_options(**options: object) -> Iterator[None]:
    """Set fields of ``CarriedOptions`` until the block ends."""
    before = _Current.carried
    _Current.carried = replace(_Current.carried, **options)
    try:
        yield
    finally:
        _Current.carried = before


@contextmanager
def for_another_machine() -> Iterator[None]:
    """Write commands with the plain name, and without the options of this call, until the block ends."""
    with launched_by(Launcher()), carrying_options(cluster=(), journal=(), services=(), backup=(), checks=()):
        yield


def launcher() -> Launcher:
    """Return the beginning of a command line that starts the doctor in the user's shell."""
    return _Current.launcher


def for_this_shell(command: tuple[str, ...]) -> tuple[str, ...]:
    """Return a command as the user must type it in the shell that started the doctor.

    In a command of the doctor, the launcher, which is the command line that starts this installation, replaces the
    plain name. The user's directories of checks are added. Any other command only loses a ``sudo`` that is not
    installed.
    """
    current = _Current.launcher
    # A report on bundles is about a cluster elsewhere. Only commands that read bundles or list checks run in this shell
    runs_here = "--bundle" in command or "checks" in command
    if _Current.carried.reads_bundles and not runs_here:
        return command  # it is for the cluster of the bundles, which another shell reaches
    match command:
        case ("sudo", program, _, *_) if program == PROGRAM:
            return (*current.as_root, *_with_own_checks(command[2:]))
        case (program, _, *_) if program == PROGRAM:
            # with --sudo, the doctor becomes root by itself, so it needs no sudo in front
            start = current.with_sudo_option if "--sudo" in command else current.as_now
            return (*start, *_with_own_checks(command[1:]))
    return without_missing_sudo(command)


def _with_own_checks(arguments: tuple[str, ...]) -> tuple[str, ...]:
    """Add ``--checks-dir`` to a diagnosis, a repair or an undo, which would otherwise miss the user's own checks."""
    loads_checks = arguments[0] in {"run", "fix"} and arguments[:2] != ("fix", "log")
    has_option = any(argument.startswith("--checks-dir") for argument in arguments)
    if loads_checks and not has_option:
        return (*arguments, *_Current.carried.checks)
    return arguments


def without_missing_sudo(command: tuple[str, ...]) -> tuple[str, ...]:
    """Return a command without ``sudo`` if the user is root on all nodes, and has no sudo."""
    carried = _Current.carried
    is_root_everywhere = _Current.launcher.lacks_sudo and not carried.reads_bundles and "--sudo" not in carried.cluster
    has_sudo = len(command) > 1 and command[0] == "sudo"
    return command[1:] if is_root_everywhere and has_sudo else command


def needs_sudo_on_nodes() -> bool:
    """Tell whether the user has only sudo to read what the doctor has read on the nodes."""
    carried = _Current.carried
    return not carried.reads_bundles and (_Current.launcher.needs_sudo or "--sudo" in carried.cluster)


def ssh_options(given: Sequence[str]) -> tuple[str, ...]:
    """Return the options that add the other hosts to a command that has the options ``given``."""
    if "--ssh" in given:
        return ()
    # under sudo, root may have no login on the other hosts
    needs_sudo_option = _Current.launcher.is_under_sudo and "--sudo" not in given
    return ("--ssh", "--sudo") if needs_sudo_option else ("--ssh",)


def node_options(usual: str = "--ssh or --node") -> str:
    """Name the options that could reach an unread node: the ``usual`` ones, unless this call has ``--ssh``."""
    return "--node ssh://HOST/DIR" if "--ssh" in _Current.carried.cluster else usual


def with_carried_options(arguments: Sequence[str]) -> tuple[str, ...]:
    """Return the ``arguments`` of a doctor command that a report offers, with options of the running call appended.

    So an offered command works on the same cluster, with the same journal and the same service commands. Each command
    gets only the groups of options that it accepts.
    """
    # the options of the running call, in groups
    carried = _Current.carried
    command = _command_name(arguments)
    options = _options_that_select_target(command, carried)
    if "--ssh" in arguments:
        # --ssh is dropped from the arguments below. Add it here unless it is carried already, with --sudo if needed
        options += ssh_options(options)
    if command in _WITH_JOURNAL:
        options += carried.journal
    if command in {"fix", "fix undo", "restart"}:
        options += carried.services
    other_arguments = [argument for argument in arguments if argument != "--ssh"]
    return (*other_arguments, *options)


def _options_that_select_target(command: str, carried: CarriedOptions) -> list[str]:
    """Return the options of the running call that make ``command`` work on the same cluster or the same backup."""
    if command in _OF_CLUSTER:
        if command == "credentials":
            return [option for option in carried.cluster if option != "--no-seeds"]  # it signs with the seeds
        return list(carried.cluster)  # such as --node and --server
    if command in {"join", "backup restore-node"} and "--sudo" in carried.cluster:
        return ["--sudo"]  # their own arguments name the nodes
    if command in {"backup inspect", "backup verify"}:
        return list(carried.backup)
    return []


def _command_name(arguments: Sequence[str]) -> str:
    """Return the command that some arguments of the doctor begin with, such as ``run`` or ``fix undo``."""
    has_subcommand = arguments[0] in _GROUPS and len(arguments) > 1 and not arguments[1].startswith("-")
    return " ".join(arguments[:2]) if has_subcommand else arguments[0]
