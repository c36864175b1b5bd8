"""Replacement of the texts in a finished JSON, HTML, XML or plain document, without breaking its syntax."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from enum import Enum, auto
from typing import Final

from symphony_doctor.formats.patterns import lazy_pattern


class Form(Enum):
    """How a document is written: where its texts stand, and how they are escaped."""

    PLAIN = auto()
    QUOTED = auto()
    """texts stand in double quotes with backslashes: JSON, SARIF, and the labels of Prometheus"""
    MARKUP = auto()
    """HTML and XML"""


_QUOTED: Final = lazy_pattern(r'"(?:[^"\\]|\\.)*"', re.DOTALL)
# Styles and scripts are the doctor's own, and the page names their digests: a changed one would not run.
_MARKUP: Final = lazy_pattern(
    r"(?P<own><(?P<name>style|script)\b[^>]*>.*?</(?P=name)>|<!--.*?-->|<[!?][^>]*>)"
    r"|(?P<tag><[^>]*>)|(?P<text>[^<]+)",
    re.DOTALL | re.IGNORECASE,
)
_ATTRIBUTE: Final = lazy_pattern(r'="([^"]*)"')


def change_texts(document: str, form: Form, change: Callable[[str], str]) -> str:
    """Return the document with ``change`` applied to each of its texts. An unchanged text keeps its escapes."""
    if form is Form.PLAIN:
        return change(document)
    if form is Form.QUOTED:
        return _QUOTED.sub(lambda match: _change_quoted(match[0], change), document)
    return _change_markup(document, change)


def _change_quoted(quoted: str, change: Callable[[str], str]) -> str:
    """Change the text of a JSON string, which is given and returned with its quotes. An invalid one stays."""
    try:
        text = json.loads(quoted, strict=False)
    except ValueError:
        return quoted
    changed = change(text)
    return quoted if changed == text else json.dumps(changed)


def _change_markup(document: str, change: Callable[[str], str]) -> str:
    """Change the texts and the values of attributes in HTML or XML. Styles, scripts and comments stay."""
    import html  # noqa: PLC0415 - the screen does not need its table of entities

    def change_escaped(escaped: str) -> str:
        text = html.unescape(escaped)
        changed = change(text)
        return escaped if changed == text else html.escape(changed)

    def change_part(part: re.Match[str]) -> str:
        if part["own"]:  # a style, a script, a comment or a declaration
            return part[0]
        if part["tag"]:
            return _ATTRIBUTE.sub(lambda attribute: f'="{change_escaped(attribute[1])}"', part[0])
        return change_escaped(part[0])

    return _MARKUP.sub(change_part, document)
