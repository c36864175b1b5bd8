"""How commands of the doctor are written for the shell that started it.

Code names the doctor ``PROGRAM``. A line for a person begins with the words that start it in that person's shell. They
are put in where a command becomes text, so no output is searched, and no name from a cluster is rewritten.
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
    """The words that start the doctor in the user's shell."""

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


class Carried(Struct, frozen=True):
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
    carried = Carried()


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
def carrying(**options: object) -> Iterator[None]:
    """Set fields of ``Carried`` until the block ends."""
    before = _Current.carried
    _Current.carried = replace(_Current.carried, **options)
    try:
        yield
    finally:
        _Current.carried = before


@contextmanager
def for_another_machine() -> Iterator[None]:
    """Write commands with the plain name, and without the options of this call, until the block ends."""
    with launched_by(Launcher()), carrying(cluster=(), journal=(), services=(), backup=(), checks=()):
        yield


def launcher() -> Launcher:
    """Return the words that start the doctor in the user's shell."""
    return _Current.launcher


def for_this_shell(words: tuple[str, ...]) -> tuple[str, ...]:
    """Return a command as the user must type it. It gets the launcher, and the user's directories of checks."""
    current = _Current.launcher
    carried = _Current.carried
    if carried.reads_bundles and not {"--bundle", "checks"} & set(words):
        return words
    match words:
        case ("sudo", program, _, *_) if program == PROGRAM:
            return (*current.as_root, *_with_own_checks(words[2:]))
        case (program, _, *_) if program == PROGRAM:
            return (*(current.with_sudo_option if "--sudo" in words else current.as_now), *_with_own_checks(words[1:]))
    return without_missing_sudo(words)


def _with_own_checks(arguments: tuple[str, ...]) -> tuple[str, ...]:
    """Add ``--checks-dir`` to a diagnosis, a repair or an undo, which would otherwise miss the user's own checks."""
    loads_checks = arguments[0] in {"run", "fix"} and arguments[:2] != ("fix", "log")
    has_option = any(word.startswith("--checks-dir") for word in arguments)
    if loads_checks and not has_option:
        return (*arguments, *_Current.carried.checks)
    return arguments


def without_missing_sudo(words: tuple[str, ...]) -> tuple[str, ...]:
    """Return a command without ``sudo`` if the user is root on all nodes, and has no sudo."""
    carried = _Current.carried
    is_root_everywhere = _Current.launcher.lacks_sudo and not carried.reads_bundles and "--sudo" not in carried.cluster
    return words[1:] if is_root_everywhere and words[:1] == ("sudo",) and words[1:] else words


def needs_sudo_on_nodes() -> bool:
    """Tell whether the user has only sudo to read what the doctor has read on the nodes."""
    carried = _Current.carried
    return not carried.reads_bundles and (_Current.launcher.needs_sudo or "--sudo" in carried.cluster)


def ssh_options(given: Sequence[str]) -> tuple[str, ...]:
    """Return the options that add the other hosts to a command that has the options ``given``."""
    if "--ssh" in given:
        return ()
    return ("--ssh", "--sudo") if _Current.launcher.is_under_sudo and "--sudo" not in given else ("--ssh",)


def node_options(usual: str = "--ssh or --node") -> str:
    """Name the options that could reach an unread node: the ``usual`` ones, unless this call has ``--ssh``."""
    return "--node ssh://HOST/DIR" if "--ssh" in _Current.carried.cluster else usual


def with_carried_options(words: Sequence[str]) -> tuple[str, ...]:
    """Return the arguments of a command, followed by the options that lead it to the cluster of this call."""
    carried = _Current.carried
    has_subcommand = words[0] in _GROUPS and len(words) > 1 and not words[1].startswith("-")
    name = " ".join(words[:2]) if has_subcommand else words[0]
    options: list[str] = []
    if name in _OF_CLUSTER:
        options += [word for word in carried.cluster if (name, word) != ("credentials", "--no-seeds")]
    elif name in {"join", "backup restore-node"} and "--sudo" in carried.cluster:
        # their arguments name the nodes
        options.append("--sudo")
    elif name in {"backup inspect", "backup verify"}:
        options += carried.backup
    if "--ssh" in words:
        options += ssh_options(options)
    if name in _WITH_JOURNAL:
        options += carried.journal
    if name in {"fix", "fix undo", "restart"}:
        options += carried.services
    return (*(word for word in words if word != "--ssh"), *options)
