"""No name from a cluster runs anything where commands are pasted, and each one arrives as it is.

Each check gets the broken clusters of its own tests, with a hostile text put into whatever its commands are made of.
The commands run in real shells, in which every program is a stub that notes its arguments.
"""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

from msgspec import Struct

from symphony_doctor.api import EDITOR, Cluster, Command, Remedy
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.remedies.scripts import printed_script
from symphony_doctor.testing import installed_checks, judge
from tests.support.broken_clusters import Broken, broken_clusters

PROGRAMS = (
    "awk", "chronyc", "curl", "df", "docker", "du", "find", "grep", "kubectl", "ls", "nats", "nc",
    "nsc", "openssl", "ping", "ssh", "sudo", "symphony-doctor", "tee", "timedatectl", "tr",
)  # fmt: skip
"""All that remedies may start."""

UNEXPECTED = ("touch", "sh", "id", "cat", "rm", "pwned")

OWN_SCRIPTS = [["sh", "-c", printed_script(name)] for name in ("edit_secret", "edit_in_pod")]
"""The only shells that a remedy may start. Their text is constant, and names are their arguments."""

SHELLS = [shell for shell in ("sh", "bash", "dash", "zsh", "ksh", "fish") if shutil.which(shell)]

STUB = """#!/bin/sh
printf '%s\\0' "${0##*/}" "$@" "$END" >> "$NOTES"
"""

READ_FILES = {"awk", "tr"}
"""Programs whose input is a file of the cluster, which is not here: the shell does not start them."""

WITHOUT_COMMANDS = {"AC013", "DL009", "EX002", "JS022", "RT013", "SV018", "SV020", "SY004"}
"""Their repairs are on a machine outside the cluster, only in a plan of `fix`, or at a CA and in the DNS."""

CONSTANT = {
    "--force-stdin", "--no-pager", "--replicas", "HAProxy", "accounts", "cluster", "haproxy", "info", "jetstream",
    "nats", "nats.config", "nginx", "restart", "server", "start", "stop", "storage", "stream", "sudo",
    "symphony.config", "systemctl",
}  # fmt: skip
"""Words of commands that are in no evidence, or mean something else there."""

MARK = "$(x)"
REASONS = ("not a valid host name", "special characters", "by hand")
"""Reasons why a command is not shown: the name could be pasted, and the program would not take it."""

TAKES_ANY_VALUE = {"-connect", "-n", "-c"}
"""Options whose next word is their value, whatever it begins with."""

_PARTS = (
    "$(touch${IFS}pwned)", "`touch pwned`", "';touch pwned;'", '";touch pwned;"', r"\';touch pwned;", "&touch pwned&",
    "|touch pwned", ">pwned<pwned", "*?[a]{b,c}~!!#^%=", "  two  words ", "größe-ключ-鍵", "{{ID}}%s%n$HOME${PATH}",
)  # fmt: skip

PASTED = ("$(touch${IFS}pwned)", "".join(_PARTS), "".join(reversed(_PARTS)))
"""Texts that have a command, in which they arrive whole."""

EXPLAINED = ("\ntouch pwned\n", "\x1b]0;touch\x07\u202e\udcff")
"""Texts that have an explanation in place of a command."""

BEFORE = ("--help", "-zz", "@f", "+!touch ", "=", "#")
"""Texts that mean something at the beginning of a word."""


def children(value: object) -> tuple[Any, ...]:
    """Return what a tuple, a set or a structure holds."""
    if isinstance(value, tuple | frozenset):
        return tuple(value)
    if isinstance(value, Struct):
        return tuple(getattr(value, name) for name in type(value).__struct_fields__)
    return ()


class Texts:
    """The texts of a cluster, each with the objects that hold it, so that a change copies these alone."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.holders: dict[str, set[int]] = {}
        below: dict[int, frozenset[str]] = {}

        def read(value: object) -> frozenset[str]:
            if type(value) is str:
                return frozenset({value})
            if id(value) not in below:
                below[id(value)] = frozenset[str]().union(*map(read, children(value)))
                for text in below[id(value)]:
                    self.holders.setdefault(text, set()).add(id(value))
            return below[id(value)]

        read(cluster)

    def changed(self, text: str, change: Callable[[str], str]) -> Cluster:
        """Return the cluster with another text in place of one; what is shared is changed once."""
        made: dict[int, Any] = {}

        def copy(value: Any) -> Any:
            if type(value) is str:
                return change(value) if value == text else value
            if id(value) not in self.holders[text]:
                return value
            if id(value) not in made:
                parts = map(copy, children(value))
                names = getattr(value, "__struct_fields__", None)
                made[id(value)] = type(value)(**dict(zip(names, parts, strict=True))) if names else type(value)(parts)
            return made[id(value)]

        return copy(self.cluster)  # type: ignore[no-any-return] # of the same class as it was


def remedies_of(code: str, cluster: Cluster) -> list[Remedy]:
    outcome = judge(code, cluster)
    assert outcome.result.status is not CheckStatus.CRASHED, outcome.result.reason
    return [remedy for found in outcome.findings for remedy in found.remedies if remedy.commands]


def words_of(remedies: Iterable[Remedy]) -> Iterator[tuple[str, str]]:
    """Yield where in which command a word stands, and the word."""
    for remedy in remedies:
        for command in remedy.commands:
            assert isinstance(command, Command), f"{command!r} is text"
            if command.arguments[:1] == (EDITOR,):
                # an instruction for a person: no program receives its words
                continue
            program = " ".join(command.arguments[:2])
            for at, word in enumerate((*command.arguments, *command.pipe, *command.then)):
                yield f"{program}, {at}", word
            yield f"{program}, input", command.input or ""
            yield f"{program}, node", command.node or ""


class Way(Struct, frozen=True):
    """A text in the evidence of a check that comes into its commands."""

    code: str
    texts: Texts
    text: str

    def remedies(self, change: Callable[[str], str]) -> list[Remedy]:
        """Return the remedies of the check where that text is another one."""
        return remedies_of(self.code, self.texts.changed(self.text, change))


def ways_of(broken: Broken) -> list[Way]:
    """Find by which texts names come into commands: one for each place in each command of each check."""
    found: dict[tuple[str, str], Way] = {}
    read: dict[int, Texts] = {}
    for (code, _), cluster in broken.items():
        words = {word for _, word in words_of(remedies_of(code, cluster)) if len(word) > 1} - CONSTANT
        if id(cluster) not in read:
            read[id(cluster)] = Texts(cluster)
        texts = read[id(cluster)]
        for text in sorted(set(texts.holders) - CONSTANT):
            if len(text) > 1 and any(text in word or text.startswith(word) or text.endswith(word) for word in words):
                way = Way(code, texts, text)
                for place, word in words_of(way.remedies(lambda text: f"{text}{MARK}")):
                    if MARK in word:
                        found.setdefault((code, place.replace(MARK, "")), way)
    # by identity: to compare clusters takes longer than all the rest
    return list({id(way): way for way in found.values()}.values())


class Shell:
    """A directory of stubs, and a shell that finds no other programs."""

    def __init__(self, root: Path) -> None:
        self.stubs = root / "stubs"
        self.place = root / "place"
        self.notes = root / "notes"
        self.stubs.mkdir()
        self.place.mkdir()
        for name in (*PROGRAMS, *UNEXPECTED):
            (self.stubs / name).write_text(STUB)
            (self.stubs / name).chmod(0o755)
        # it runs a pipe whose programs are stubs again
        (self.stubs / "bash").symlink_to(shutil.which("bash"))
        # it starts a stub with another environment
        (self.stubs / "env").symlink_to(shutil.which("env"))

    def paste(self, shell: str, lines: Iterable[str]) -> list[list[str]]:
        """Run lines and return the arguments of each program that was started; nothing else may have happened."""
        self.notes.write_bytes(b"")
        subprocess.run(
            [shutil.which(shell) or shell],
            input="".join(f"{line}\n" for line in dict.fromkeys(lines)).encode(),
            env={
                "PATH": str(self.stubs),
                "NOTES": str(self.notes),
                "END": "\1",
                "HOME": str(self.place),
                # fish creates its own folders
                **{f"XDG_{each}_HOME": str(self.place.with_name("fish")) for each in ("CONFIG", "DATA", "CACHE")},
            },
            cwd=self.place,
            capture_output=True,
            timeout=120,
            check=False,
        )
        assert list(self.place.iterdir()) == []
        runs = self.notes.read_bytes().decode().split("\1\0")
        started = [run.removesuffix("\0").split("\0") for run in runs if run]
        assert {run[0] for run in started if run[:3] not in OWN_SCRIPTS} <= set(PROGRAMS)
        return started


def putting(text: str, end: int) -> Callable[[str], str]:
    """Return what puts a text before a name, or behind it."""
    return lambda name: f"{name}{text}" if end else f"{text}{name}"


def is_option(run: list[str], at: int) -> bool:
    """Tell whether a program takes a word for something else than a name."""
    word = run[at]
    program = run[0]
    if "--" in run[:at] or run[at - 1] in TAKES_ANY_VALUE:
        return False
    if any('"$directory/$part"' in script for script in run[:at]):
        # this script uses its arguments only behind a directory
        return False
    return word.startswith(("-", {"nats": "@"}.get(program, "-")))


def test_no_name_runs_anything_and_each_arrives_whole(tmp_path: Path, tmp_path_factory) -> None:
    recorded = broken_clusters(tmp_path_factory)
    broken = {shape: cluster for shape, cluster in recorded.items() if any(kind != "words" for kind, *_ in shape[1])}
    expected = {check.code for check in installed_checks()} - WITHOUT_COMMANDS
    assert {code for code, _ in broken} == expected, "a check without any command"
    shell = Shell(tmp_path)
    ways = ways_of(broken)
    usual = (remedy for (code, _), cluster in broken.items() for remedy in remedies_of(code, cluster))
    plain = [line for remedy in usual for line in remedy.lines]
    assert {run[0] for run in shell.paste("sh", plain)} >= set(PROGRAMS) - READ_FILES

    for text in PASTED:
        remedies = [each for way in ways for end in (0, 1) for each in way.remedies(putting(text, end))]
        lines = [line for remedy in remedies for line in remedy.lines]
        unexplained = [
            each for each in remedies if not any(reason in line for line in each.lines for reason in REASONS)
        ]
        assert not [line for each in unexplained for line in each.lines if line.startswith("# No command")]
        wanted = {word for place, word in words_of(unexplained) if text in word and place[-1].isdigit()}
        for name in SHELLS:
            started = shell.paste(name, lines)
            assert wanted - {word for run in started for word in run} == set(), (name, text)

    for text in EXPLAINED:
        for way in ways:
            for end in (0, 1):
                for remedy in way.remedies(putting(text, end)):
                    assert all(line.isprintable() for line in remedy.lines)
                    touched = [line for line in remedy.lines if "touch" in line]
                    assert all(line.startswith("# ") for line in touched), touched

    for text in BEFORE:
        lines = [line for way in ways for remedy in way.remedies(putting(text, 0)) for line in remedy.lines]
        for run in shell.paste("sh", lines):
            taken = [run[at] for at in range(1, len(run)) if run[at].startswith(text) and is_option(run, at)]
            assert taken == [], run
