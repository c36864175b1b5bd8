"""The search of a finished file for anything that looks like a secret, in any encoding."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec import Struct

from symphony_doctor.formats.secrets import find as secret_values
from symphony_doctor.formats.secrets.find import SecretKind
from symphony_doctor.formats.secrets.scan import in_url, unquoted


class Suspect(Struct, frozen=True, order=True):
    """Where something looks like a secret: `line` from 1, what kind, and how it is spelt; never the secret."""

    line: int
    kind: SecretKind
    form: str


def scan(content: bytes) -> Iterator[Suspect]:
    """Yield what looks like a secret in a file: as it stands, in base64 and in URL encoding, in this order."""
    # the tag after a command that ends with `--creds FILE` is not a part of that value
    text = content.decode("utf-8", "replace").replace("</code>", " </code>")
    line = 1
    at = 0
    for span in secret_values.find(text):
        line = line + text.count("\n", at, span.start)
        at = span.start
        is_encoded = secret_values.decoded(text[span.start : span.end]) is not None
        yield Suspect(line, span.kind, "base64" if is_encoded else "plain")
    if "%" in text:
        yield from _in_urls(text)


def _in_urls(text: str) -> Iterator[Suspect]:
    for number, line in enumerate(text.split("\n"), 1):
        if "%" in line:
            yield from (Suspect(number, kind, "url") for kind, _ in in_url(line, unquoted(line)))
