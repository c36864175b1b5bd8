"""The errors of servers and client libraries, with their causes and remedies, as errors.toml lists them."""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import cache
from importlib.resources import files
from typing import Final

import msgspec
from msgspec import Struct

from symphony_doctor.model.command import with_doctor_commands

_QUOTED_NAMES: Final = r"""'[^' ]* > [^']*'|"[^"]*["]"""
"""The quoted names in a server's message. Tenants choose them, so they can contain any words."""

_SUBJECTS_AND_BUCKETS: Final = r"""["'][^\s"']+\.[^\s"']+["']|(?<= )[a-z_-]+(\.[a-z_-]+)+(?=:? )|(?<=bucket )\S+:"""
"""The names in a client's error: a quoted subject, a bare subject, or a bucket."""

_API_ERROR_CODE: Final = r"(?i)(?:^|code\W{0,4}|error |(?<=\s)[(\[])(10\d{3})\b(?!\] [\d\[])"
_LINKS_OF_ANY_ERROR: Final = frozenset({"account", "servers", "logs", "advisories", "copies", "key", "object", "read"})
_LINKS_OF_CLIENTS: Final = frozenset({"login", "permission", "client"})
_BETWEEN_SERVERS: Final = r"\b[rgl]id(_ws)?:\d+ - |\b(Route|Gateway|Leafnode) Error\b"


class KnownError(Struct, frozen=True, forbid_unknown_fields=True):
    """An entry of errors.toml, which describes the fields."""

    example: str = ""
    text: str = ""
    codes: tuple[int, ...] = ()
    links: tuple[str, ...] = ()
    checks: tuple[str, ...] = ()
    only_possible: tuple[str, ...] = ()
    only_errors: tuple[str, ...] = ()
    cause: str = ""
    fix: str = ""
    is_routine: bool = False
    is_transient: bool = False
    is_exact: bool = False
    is_of_full_stream: bool = False
    symptoms: tuple[str, ...] = ()

    @property
    def first_link(self) -> str:
        """Return the link to which ``checks`` belong; empty for an unknown error."""
        return self.links[0] if self.links else ""

    @property
    def advice(self) -> str:
        """Return ``fix`` with commands that can be pasted."""
        return with_doctor_commands(self.fix)

    @property
    def meaning(self) -> str:
        """Return the usual cause with its remedy; empty for an unknown error."""
        return f"Usual cause of this error: {self.cause}. {self.advice}." if self.cause else ""

    def concerns(self, link: str) -> bool:
        """Tell whether a link can cause the error. Every link can cause an unknown one."""
        if not self.links:
            return True
        return link in self.links or link in _LINKS_OF_ANY_ERROR


@cache
def known_errors() -> tuple[KnownError, ...]:
    """Return the errors of servers and client libraries, the most specific first."""
    import tomllib  # noqa: PLC0415 - a healthy cluster has no error to explain

    text = files(__package__).joinpath("errors.toml").read_text("utf-8")
    return msgspec.convert(tomllib.loads(text)["error"], tuple[KnownError, ...])


def is_between_servers(line: str) -> bool:
    """Tell whether a line of a log is about a route, a gateway or a leaf node, and so not about a client."""
    return re.search(_BETWEEN_SERVERS, line) is not None


def _possible_errors(line: str) -> Iterable[KnownError]:
    """Return the entries that a line can match. One that blames a client does not fit a connection of servers."""
    if not is_between_servers(line):
        return known_errors()
    return (error for error in known_errors() if not _LINKS_OF_CLIENTS.issuperset(error.links))


def known_error(text: str) -> KnownError | None:
    """Return the first entry of errors.toml that matches a client's error, by its API code or its text; else ``None``.

    A port or a process ID does not count as a code.
    """
    codes = {int(code) for code in re.findall(_API_ERROR_CODE, text)}
    # remove the names of subjects and buckets, because they can contain the words of any error
    text = re.sub(_SUBJECTS_AND_BUCKETS, "", text)
    if not text:
        return None
    # libraries also write NoRespondersError and NO_RESPONDERS
    split_into_words = re.sub("_|(?<=[a-z])(?=[A-Z])", " ", text)
    both_spellings = f"{text}\n{split_into_words}"
    for error in _possible_errors(text):
        if codes.intersection(error.codes) or re.search(f"(?im){error.text}", both_spellings):
            return error
    return None


def exact_error(message: str) -> KnownError | None:
    """Return the entry whose cause is certain for a server's own message: a line of its log, or a refusal."""
    if "Client Error " in message:
        return None  # the server repeats any text that a client sends
    without_names = re.sub(_QUOTED_NAMES, '""', message)
    for error in _possible_errors(without_names):
        if error.is_exact and re.search(f"(?i){error.text}", without_names):
            return error
    return None
