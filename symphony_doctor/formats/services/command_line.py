"""The command line of a process."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import pairwise

from symphony_doctor.formats.patterns import lazy_pattern

_INTERPRETER = lazy_pattern(r"(?:.*/)?(?:java|node|python[\d.]*|sh|bash)")
_SERVER = lazy_pattern(r"(?:.*/)?(?:(?:cirata[-_.]?)?[Ss]ymphony(?!-doctor)|nats-server)[\w.-]*")
_WITH_VALUE = frozenset({"-cp", "-classpath", "--class-path", "-p", "--module-path"})
"""Options of java that take the next word as their value."""

_OVERRIDES = {
    "n": "server_name", "name": "server_name", "server_name": "server_name",
    "cluster_name": "cluster.name",
    "p": "port", "port": "port",
    "a": "host", "addr": "host", "net": "host",
    "sd": "jetstream.store_dir", "store_dir": "jetstream.store_dir",
}  # fmt: skip
"""Options of nats-server for the names, the address and the store, with their keys in nats.config (opts.go)."""


def is_server(program: str) -> bool:
    """Tell whether a program is Symphony, also under its vendor's name, or nats-server."""
    return _SERVER.fullmatch(program) is not None


def program_of(words: list[str]) -> str:
    """Return the program of a command line. For an interpreter, return the script that it runs."""
    first = words[0] if words else ""
    if not _INTERPRETER.fullmatch(first):
        return first
    rest = (word for before, word in pairwise(words) if before not in _WITH_VALUE)
    return next((word for word in rest if not word.startswith("-")), "")


def config_option(words: Sequence[str]) -> str:
    """Return the configuration that a command line names; empty if none."""
    values = [value for option, value in _options(words) if option.lstrip("-") in {"c", "config"}]
    return values[-1] if values else ""


def overriding_options(words: Sequence[str]) -> Iterator[tuple[str, str, str]]:
    """Yield each option that replaces a setting of nats.config, with the key of that setting and its value."""
    if not config_option(words).endswith("nats.config"):
        return  # the options of another command line can have other meanings
    for option, value in _options(words):
        if key := _OVERRIDES.get(option.lstrip("-")):
            yield option, key, value
    for word in words[1:]:
        if word.startswith("-") and word.lstrip("-") in {"js", "jetstream"}:
            yield word, "jetstream.enabled", "true"


def _options(words: Sequence[str]) -> Iterator[tuple[str, str]]:
    """Yield each option of a command line with its value, which follows an equals sign or is the next word."""
    for word, following in pairwise((*words[1:], "")):
        option, equals, value = word.partition("=")
        if option.startswith("-") and (equals or not following.startswith("-")):
            yield option, value if equals else following
