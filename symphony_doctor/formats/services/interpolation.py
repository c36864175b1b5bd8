"""Interpolation of variables by the Compose specification: $VAR, ${VAR}, ${VAR:-default} and similar forms."""

from __future__ import annotations

import io
import re
from collections.abc import Iterator, Mapping
from typing import Final

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.secrets.harmless import is_variable_name

_LONGEST: Final = 16 * 1024
"""Maximum characters of a line. Longer lines are ignored."""

_PAIR: Final = lazy_pattern(r"\s*([A-Za-z_][A-Za-z0-9_.]*):\s+(.*)", re.DOTALL)


def variables_of(text: str) -> dict[str, str]:
    """Return the variables that a text sets; lines that set none are passed over, and ``${NAME}`` stays as it is."""
    return {name: value for name, value, _ in _bindings(text) if value is not None}


def templates_of(text: str) -> dict[str, str]:
    """Return the variables that an environment file of Compose sets, each as ``interpolate`` reads it.

    Variables in single quotes are not expanded. ``NAME: value`` is accepted. A name alone keeps the value of the shell.
    """
    found = {}
    for name, value, written in _bindings(text, colons=True):
        is_literal = written.partition("=")[2].lstrip().startswith("'")
        found[name] = f"${{{name}}}" if value is None else value.replace("$", "$$") if is_literal else value
    return found


def raw_templates_of(text: str) -> dict[str, str]:
    """Return the variables of an environment file of Compose with ``format: raw``: neither quotes nor variables."""
    lines = (line.partition("=") for line in text.splitlines() if not line.startswith("#"))
    return {name: value.replace("$", "$$") for name, equals, value in lines if equals}


def _bindings(text: str, *, colons: bool = False) -> Iterator[tuple[str, str | None, str]]:
    """Yield each name with its value and the lines that set it."""
    from dotenv.parser import parse_stream  # noqa: PLC0415 - only where there is such a file: start-up time

    # the library takes quadratic time for a line that has only blanks
    lines = (line for line in text.splitlines(keepends=True) if len(line) <= _LONGEST)
    for each in parse_stream(io.StringIO("".join(lines))):
        if each.key is not None:
            yield each.key, each.value, each.original.string
        elif colons and each.error and (pair := _PAIR.match(each.original.string)):
            yield from _bindings(f"{pair[1]}={pair[2]}")


_NAME = lazy_pattern(r"[A-Za-z_][A-Za-z0-9_]*")
_SIMPLE = lazy_pattern(r"\$\$|\$(?:([A-Za-z_][A-Za-z0-9_]*)|\{([A-Za-z_][A-Za-z0-9_]*)(:?[-?][^{}]*)?\})")
_OPERATORS = (":-", ":?", ":+", "-", "?", "+")
_DEEPEST = 16
"""Maximum nesting of default values."""


def interpolate(text: str, variables: Mapping[str, str], *, depth: int = 0, all_set: bool = False) -> str:
    """Replace every variable. An unset one is empty, and ``$$`` is a dollar sign.

    Raises ``ValueError`` for invalid syntax, and for ``${VAR:?}`` if VAR is unset. With ``all_set``, it does so for
    every unset variable without a default.
    """
    if depth > _DEEPEST:
        raise ValueError("variables are nested too deeply")
    parts = []
    at = 0
    while (dollar := text.find("$", at)) >= 0:
        parts.append(text[at:dollar])
        following = text[dollar + 1 : dollar + 2]
        name = _NAME.match(text, dollar + 1)
        if following == "$":
            parts.append("$")
            at = dollar + 2
        elif following == "{":
            end = _closing(text, dollar + 2)
            parts.append(_expanded(text[dollar + 2 : end], variables, depth, all_set=all_set))
            at = end + 1
        elif name is not None:
            if all_set and name[0] not in variables:
                raise ValueError(f"the variable{_shown(name[0])} is not set")
            parts.append(variables.get(name[0], ""))
            at = name.end()
        else:
            raise ValueError("a dollar sign without a variable (use $NAME, ${NAME} or $$)")
    return "".join([*parts, text[at:]])


def _closing(text: str, start: int) -> int:
    """Return the offset of the brace that closes a variable opened before ``start``. Skip nested variables."""
    depth = 1
    at = start
    while at < len(text):
        if text.startswith("${", at):
            depth += 1
            at += 1
        elif text[at] == "}":
            depth -= 1
            if depth == 0:
                return at
        at += 1
    raise ValueError("a variable without a closing brace")


def _expanded(inner: str, variables: Mapping[str, str], depth: int, *, all_set: bool) -> str:
    name = _NAME.match(inner)
    if name is None:
        raise ValueError("a variable without a name (use ${NAME})")
    rest = inner[name.end() :]
    operator = next((each for each in _OPERATORS if rest.startswith(each)), "")
    if rest and not operator:
        raise ValueError(f"the variable{_shown(name[0])} without :-, :? or :+ after its name")
    value = variables.get(name[0])
    is_set = value is not None and (value != "" or not operator.startswith(":"))
    word = rest[len(operator) :]
    if operator.endswith("+"):
        return interpolate(word, variables, depth=depth + 1, all_set=all_set) if is_set else ""
    if all_set and not operator and value is None:
        raise ValueError(f"the variable{_shown(name[0])} is not set")
    if is_set or not operator:
        return value or ""
    if operator.endswith("?"):
        raise ValueError(f"the variable{_shown(name[0])}, which is required but not set")
    return interpolate(word, variables, depth=depth + 1, all_set=all_set)


def values_of(templates: Mapping[str, str], variables: Mapping[str, str]) -> dict[str, str]:
    """Return ``variables`` and the interpolated templates. ``variables`` take precedence."""
    found = dict(variables)
    for name, template in templates.items():
        try:
            found.setdefault(name, interpolate(template, found))
        except ValueError:
            found.setdefault(name, template)
    return found


def with_values(text: str, variables: Mapping[str, str]) -> str:
    """Replace the given variables in a text, and leave all others unchanged."""

    def value(match: re.Match[str]) -> str:
        known = variables.get(match[1] or match[2] or "")
        is_used = known or (known == "" and ":" not in (match[3] or ""))
        return known.replace("$", "$$") if known is not None and is_used else match[0]

    return _SIMPLE.sub(value, text)


def _shown(name: str) -> str:
    """Return a variable's name for an error message; empty if it could be part of a password."""
    return f" {name}" if is_variable_name(name) else ""
