"""Finds the advice on a screen that an operator with only kubectl cannot follow."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator

from .claims import ADVICE, FalseClaim
from .screens import Screen

_FOR_HOSTS = re.compile(r"\b(?:sudo|systemctl|journalctl|ssh|scp)\b|/etc/hosts", re.IGNORECASE)
_EXEC = re.compile(r"kubectl\b[^`\n]*? exec\b[^`\n]*? -- ([^`\n]*)")
_SHELL = {"sh", ".", ":", "[", "cd", "echo", "exit", "export", "kill", "printf", "read", "set", "test", "true", "umask"}
_FILE_TOOLS = {
    "cat", "chmod", "chown", "cmp", "cp", "df", "du", "find", "grep", "head", "id", "ln", "ls", "mkdir", "mv",
    "readlink", "rm", "rmdir", "sed", "stat", "tail", "tar", "tee", "touch", "tr", "wc", "xargs",
}  # fmt: skip
_BEFORE_PROGRAM = {"if", "then", "else", "elif", "while", "until", "do", "!", "{", "exec", "env"}
_WITHOUT_PROGRAM = {"for", "case", "fi", "done", "esac", "}"}
_SEPARATORS = {";", "&", "&&", "|", "||", "(", ")"}


def unusable_advice(screen: Screen) -> Iterator[FalseClaim]:
    """Yield the rows that are meant for hosts, and the commands that need a program which an image can lack."""
    for row in screen.text.splitlines():
        if found := _FOR_HOSTS.search(row):
            yield FalseClaim(ADVICE, row.strip(), f"the operator of a pod has no {found[0]}")
    for found in _EXEC.finditer(screen.text.replace("\\\n", " ")):
        # the commands after the first one run on the workstation
        in_pod = next(_commands(found[1]), [])
        for program in sorted({*_programs(in_pod)} - _SHELL - _FILE_TOOLS):
            yield FalseClaim(ADVICE, " ".join(found[0].split()), f"an image need not have {program}")


def _commands(script: str) -> Iterator[list[str]]:
    """Yield the words of each simple command."""
    lexer = shlex.shlex(script, posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    try:
        words = list(lexer)
    except ValueError:
        # a quotation continues on the next row
        words = re.sub("['\"]", "", script).split()
    command: list[str] = []
    for word in (*words, ";"):
        if word not in _SEPARATORS:
            command.append(word)
        elif command:
            yield command
            command = []


def _programs(command: list[str]) -> Iterator[str]:
    """Yield the program of a command, and those of the script that it gives to a shell."""
    words = [word for word in command if word not in _BEFORE_PROGRAM and not re.match(r"\w+=", word)]
    if not words or words[0] in _WITHOUT_PROGRAM:
        return
    program = words[0].rpartition("/")[2]
    yield program
    if program == "sh" and len(command) > 2 and re.fullmatch(r"-\w*c", command[1]):
        for inner in _commands(command[2]):
            yield from _programs(inner)
