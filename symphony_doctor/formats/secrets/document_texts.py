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
    """Return the document with each text transformed. An unchanged text keeps its original escapes."""
    if form is Form.PLAIN:
        return change(document)
    import html  # noqa: PLC0415 - the screen does not need its table of entities

    def quoted(match: re.Match[str]) -> str:
        try:
            text = json.loads(match[0], strict=False)
        except ValueError:
            return match[0]
        changed = change(text)
        return match[0] if changed == text else json.dumps(changed)

    def escaped(text: str) -> str:
        plain = html.unescape(text)
        changed = change(plain)
        return text if changed == plain else html.escape(changed)

    def markup(match: re.Match[str]) -> str:
        if match["own"]:
            return match[0]
        if match["tag"]:
            return _ATTRIBUTE.sub(lambda attribute: f'="{escaped(attribute[1])}"', match[0])
        return escaped(match[0])

    return (_QUOTED.sub(quoted, document)) if form is Form.QUOTED else _MARKUP.sub(markup, document)
