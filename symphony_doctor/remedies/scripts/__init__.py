"""The POSIX shell scripts that the doctor runs on nodes or prints, and their loader.

A node has none of these files. So the loader replaces the line that sources a library with the functions that the
script uses. A library has only comments and functions, which begin and end in the first column. A comment has a line of
its own, and no string or here-document spans lines.
"""

from __future__ import annotations

import re
from functools import cache
from importlib.resources import files
from typing import Final

REFUSED_STATUS: Final = 45
"""The exit status of ``refuse``: the script has not made a change, because that would be unsafe."""

UNCHANGED_STATUS: Final = 46
"""The exit status of an edit that has failed, and has left the file as it was."""

_SOURCE: Final = r'(?m)^\. "\$\{0%/\*\}/(\w+)\.sh"\n'
_FUNCTION: Final = r"(?ms)^(\w+)\(\) [{(]\n.*?^[})]\n"

_CONTINUES: Final = r"(?:(?:^| )(?:then|else|do|in|[{(]|&&|\|\|?)|;;)$"
"""The end of a line after which a semicolon is a syntax error."""


@cache
def script(name: str) -> str:
    """Return the file ``NAME.sh`` as a text for ``sh -c``, with the functions that it needs and without comments."""
    return "\n".join(_lines(name, is_guarded=True))


@cache
def printed_script(name: str) -> str:
    """Return a script as one line for a person to paste. Each branch of a ``case`` must be on one line.

    It lacks the function ``guarded``, which is longer than a screen: its commands run as they are written. A function
    ``NAME_printed`` takes the place of ``NAME``, which precedes it in its library.
    """
    parts = []
    for line in _lines(name, is_guarded=False):
        parts.append(line)
        parts.append(" " if re.search(_CONTINUES, line) else "; ")
    return "".join(parts[:-1])


def library_function(name: str) -> str:
    """Return the text of a function of the libraries that calls no other one."""
    return _library_functions(_code("library", is_guarded=True), is_guarded=True)[name]


def _lines(name: str, *, is_guarded: bool) -> list[str]:
    """Return the lines of a script, preceded by the library functions that it calls, directly or through others."""
    body = _code(name, is_guarded=is_guarded)
    unused_functions = _library_functions(body, is_guarded=is_guarded)
    text = re.sub(_SOURCE, "", body)
    # each added function can call further ones
    while called := [function for function in unused_functions if _calls(text, function)]:
        definitions = [unused_functions.pop(function) for function in called]
        text = "".join(definitions) + text
    return [line.strip() for line in text.splitlines()]


def _calls(code: str, function: str) -> bool:
    """Tell whether code has the name of a function as a word, other than as a variable or in a path."""
    return bool(re.search(rf"(?<![\w$/.-]){function}(?![\w=/.-])", code))


def _library_functions(code: str, *, is_guarded: bool) -> dict[str, str]:
    """Return the text of each function in the libraries that some code sources, directly or not, by its name."""
    functions: dict[str, str] = {}
    for library in re.findall(_SOURCE, code):
        library_code = _code(library, is_guarded=is_guarded)
        functions |= _library_functions(library_code, is_guarded=is_guarded)
        for definition in re.finditer(_FUNCTION, library_code):
            name = definition[1] if is_guarded else definition[1].removesuffix("_printed")
            functions[name] = name + definition[0].removeprefix(definition[1])
    return functions


@cache
def _code(name: str, *, is_guarded: bool) -> str:
    """Return the file ``NAME.sh`` without comments and empty lines, and with continued lines joined.

    Without ``is_guarded``, the word ``guarded`` is removed before each command, which then runs as it is written.
    """
    text = files(__package__).joinpath(f"{name}.sh").read_text("utf-8")
    code = re.sub(r"(?m)^ *(?:#.*)?\n", "", text)
    code = re.sub(r"\\\n *", "", code)
    return code if is_guarded else re.sub(r"\bguarded ", "", code)
