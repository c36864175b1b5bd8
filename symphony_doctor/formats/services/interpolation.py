"""Interpolation of variables by the Compose specification: $VAR, ${VAR}, ${VAR:-default} and similar forms."""

from __future__ import annotations

import io
import re
from collections.abc import Iterator, Mapping
from typing import Final

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.secrets.harmless import is_variable_name

_MAX_LINE_CHARACTERS: Final = 16 * 1024
"""Maximum characters of a line. Longer lines are ignored."""

_PAIR: Final = lazy_pattern(r"\s*([A-Za-z_][A-Za-z0-9_.]*):\s+(.*)", re.DOTALL)


def templates_of(text: str) -> dict[str, str]:
    """Return the variables that an environment file of Compose sets, each as a template for ``interpolate``.

    `A=$B` gives `$B`. `A='$B'` gives `$$B`, because variables in single quotes are not expanded. `A` alone gives
    `${A}`, which keeps the value of the shell. `A: value` is accepted too.
    """
    templates = {}
    # `value` is without quotes, and None for a name alone; `written` is the text as it is in the file
    for name, value, written in _bindings(text, colons=True):
        _, _, written_value = written.partition("=")
        if value is None:
            templates[name] = f"${{{name}}}"
        elif written_value.lstrip().startswith("'"):
            templates[name] = value.replace("$", "$$")
        else:
            templates[name] = value
    return templates


def raw_templates_of(text: str) -> dict[str, str]:
    """Return the variables of an environment file of Compose with ``format: raw``: neither quotes nor variables."""
    lines = (line.partition("=") for line in text.splitlines() if not line.startswith("#"))
    return {name: value.replace("$", "$$") for name, equals, value in lines if equals}


def _bindings(text: str, *, colons: bool = False) -> Iterator[tuple[str, str | None, str]]:
    """Yield each name of an environment file with its value and the lines that set it.

    The value is ``None`` for a name alone. With ``colons``, accept ``NAME: value`` too.
    """
    from dotenv.parser import parse_stream  # noqa: PLC0415 - only where there is such a file: start-up time

    # the library takes quadratic time for a line that has only blanks
    lines = (line for line in text.splitlines(keepends=True) if len(line) <= _MAX_LINE_CHARACTERS)
    for binding in parse_stream(io.StringIO("".join(lines))):
        if binding.key is not None:
            yield binding.key, binding.value, binding.original.string
        elif colons and binding.error and (pair := _PAIR.match(binding.original.string)):
            # the library rejects `NAME: value`, so parse it again as `NAME=value`
            yield from _bindings(f"{pair[1]}={pair[2]}")


_NAME = lazy_pattern(r"[A-Za-z_][A-Za-z0-9_]*")
_SIMPLE = lazy_pattern(r"\$\$|\$(?:([A-Za-z_][A-Za-z0-9_]*)|\{([A-Za-z_][A-Za-z0-9_]*)(:?[-?][^{}]*)?\})")
_OPERATORS = (":-", ":?", ":+", "-", "?", "+")
_MAX_DEPTH = 16
"""Maximum nesting of default values."""


def interpolate(text: str, variables: Mapping[str, str], *, depth: int = 0, all_set: bool = False) -> str:
    """Replace every variable. An unset one is empty, and ``$$`` is a dollar sign.

    Raises ``ValueError`` for invalid syntax, and for ``${VAR:?}`` if VAR is unset. With ``all_set``, it does so for
    every unset variable without a default.
    """
    if depth > _MAX_DEPTH:
        raise ValueError("variables are nested too deeply")
    parts = []
    offset = 0
    while (dollar := text.find("$", offset)) >= 0:
        parts.append(text[offset:dollar])
        following = text[dollar + 1 : dollar + 2]
        name = _NAME.match(text, dollar + 1)
        if following == "$":
            parts.append("$")
            offset = dollar + 2
        elif following == "{":
            end = _closing_brace(text, dollar + 2)
            inside_braces = text[dollar + 2 : end]
            parts.append(_expand_braces(inside_braces, variables, depth, all_set=all_set))
            offset = end + 1
        elif name is not None:
            if all_set and name[0] not in variables:
                raise ValueError(f"the variable{_name_for_error(name[0])} is not set")
            parts.append(variables.get(name[0], ""))
            offset = name.end()
        else:
            raise ValueError("a dollar sign without a variable (use $NAME, ${NAME} or $$)")
    return "".join([*parts, text[offset:]])


def _closing_brace(text: str, start: int) -> int:
    """Return the offset of the brace that closes a variable opened before ``start``. Skip nested variables."""
    depth = 1
    offset = start
    while offset < len(text):
        if text.startswith("${", offset):
            depth += 1
            offset += 1
        elif text[offset] == "}":
            depth -= 1
            if depth == 0:
                return offset
        offset += 1
    raise ValueError("a variable without a closing brace")


def _expand_braces(inner: str, variables: Mapping[str, str], depth: int, *, all_set: bool) -> str:
    """Return the value of ``${inner}``, where ``inner`` is ``NAME``, or a name with an operator as in ``NAME:-x``.

    An unset variable without an operator gives an empty text, or raises ``ValueError`` with ``all_set``. Invalid syntax
    raises it too. ``depth`` is the number of expressions around this one.
    """
    name_match = _NAME.match(inner)
    if name_match is None:
        raise ValueError("a variable without a name (use ${NAME})")
    name = name_match[0]
    rest = inner[name_match.end() :]
    if not rest:
        value = variables.get(name)
        if all_set and value is None:
            raise ValueError(f"the variable{_name_for_error(name)} is not set")
        return value or ""
    operator = next((candidate for candidate in _OPERATORS if rest.startswith(candidate)), "")
    if not operator:
        raise ValueError(f"the variable{_name_for_error(name)} without :-, :? or :+ after its name")
    return _apply_operator(name, operator, rest[len(operator) :], variables, depth, all_set=all_set)


def _apply_operator(
    name: str, operator: str, operand: str, variables: Mapping[str, str], depth: int, *, all_set: bool
) -> str:
    """Return the value of an expression such as ``${NAME:-x}``, in which ``:-`` is the operator and x the operand.

    As in a shell, ``NAME-x`` gives x if the variable is unset, ``NAME+x`` gives x only if it is set, and ``NAME?x``
    raises ``ValueError`` if it is unset. After a colon, as in ``NAME:-x``, an empty variable counts as unset. The
    operand can contain variables itself; ``depth`` and ``all_set`` are passed on for those.
    """
    value = variables.get(name)
    is_set = bool(value) if operator.startswith(":") else value is not None
    if operator.endswith("+"):
        return interpolate(operand, variables, depth=depth + 1, all_set=all_set) if is_set else ""
    if is_set:
        return value or ""
    if operator.endswith("?"):
        raise ValueError(f"the variable{_name_for_error(name)}, which is required but not set")
    return interpolate(operand, variables, depth=depth + 1, all_set=all_set)


def values_of(templates: Mapping[str, str], variables: Mapping[str, str]) -> dict[str, str]:
    """Return ``variables`` and the interpolated templates. ``variables`` take precedence."""
    values = dict(variables)
    for name, template in templates.items():
        try:
            values.setdefault(name, interpolate(template, values))
        except ValueError:
            values.setdefault(name, template)
    return values


def with_values(text: str, variables: Mapping[str, str]) -> str:
    """Replace the given variables in a text, and leave all others unchanged."""

    def replacement(match: re.Match[str]) -> str:
        bare_name, braced_name, operator_with_operand = match.groups("")
        value = variables.get(bare_name or braced_name)
        # after a colon, an empty variable counts as unset
        if value is None or (value == "" and ":" in operator_with_operand):
            return match[0]
        return value.replace("$", "$$")  # the text is interpolated again later

    return _SIMPLE.sub(replacement, text)


def _name_for_error(name: str) -> str:
    """Return a variable's name for an error message; empty if it could be part of a password."""
    return f" {name}" if is_variable_name(name) else ""
