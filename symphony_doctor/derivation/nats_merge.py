"""Mends a nats.config with as few changes as possible. What it lacks comes from a model; the rest stays as it is."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from symphony_doctor.derivation.nats_config import name_variable
from symphony_doctor.derivation.nats_model import leads_to, settings_of
from symphony_doctor.derivation.own_settings import STORE_DIRS, sources_of, with_sources
from symphony_doctor.derivation.spelling import is_remnant, misspelt_keys
from symphony_doctor.formats.nats import jwt
from symphony_doctor.formats.nats.config import Problem, problems, start_problems
from symphony_doctor.formats.nats.config.option_kinds import TOP
from symphony_doctor.formats.nats.edit import (
    EditError,
    Path,
    append_source,
    key_on_line,
    keys_in,
    remove_key,
    rename_key,
    set_source,
    source_at,
)
from symphony_doctor.formats.nats.salvage import parsed, readable_part
from symphony_doctor.model.configuration import NatsConfig
from symphony_doctor.safety.file_damage import NATS, OF_ONE_MACHINE, is_set_otherwise
from symphony_doctor.sources.node.startup import operators_of

_DECIDED: Final = (("server_name",), ("system_account",), ("cluster", "name"))
"""Settings that have only one right value."""
_ESSENTIAL: Final = frozenset({"server_name", "cluster", "jetstream", "operator", "resolver", "resolver_preload"})
_EMPTY: Final = frozenset({'""', "''", "[]"})
_MAX_PROBLEMS: Final = 50


def mended_config(own: str, model: str, peers: Sequence[str], faulty_lines: Iterable[int], store: str) -> str:
    """Return the text of a node's nats.config with its damage mended. Raises ``EditError`` or ``FormatError``.

    ``peers`` are the files of the other nodes. ``store`` is the store_dir that has the data, if it is known.
    """
    readable = readable_part(_without_cut_line(own, (model, *peers)))
    is_intact = readable == own
    if not keys_in(readable, NATS, ()):
        return _comments_before(readable, model)
    faulty = [key_on_line(own, NATS, line) for line in faulty_lines] if is_intact else []
    # a file that was cut has also lost what only some peers set
    merger = _Merger(readable, model, peers if is_intact else ())
    merger.complete(())
    for path in filter(None, faulty):
        merger.take(path)
    merger.restore_place_in_cluster(store)
    merger.resolve_problems()
    return merger.text


def _without_cut_line(text: str, others: Iterable[str]) -> str:
    """Drop a last line that is only the beginning of another file's line, such as ``port: 42``."""
    start, _, last = text.rpartition("\n")
    if not last.strip():
        return text
    lines = {line.strip() for other in others for line in other.splitlines()}
    is_cut = last.strip() not in lines and any(line.startswith(last.strip()) for line in lines)
    return f"{start}\n" if is_cut else text


def _comments_before(comments: str, model: str) -> str:
    return f"{comments.rstrip()}\n{model}" if comments.strip() else model


class _Merger:
    """A file that is being mended. Of the model's optional settings, it gets those that all ``peers`` have."""

    def __init__(self, text: str, model: str, peers: Sequence[str]) -> None:
        self.text = text
        self._model = model
        self._peers = peers

    def complete(self, block: Path) -> None:
        """Correct the misspelt keys of a block, and add what is missing or empty in it and in its inner blocks."""
        wanted = keys_in(self._model, NATS, block) or []
        usual = {key for peer in self._peers for key in _keys(peer, block)} | set(wanted)
        # never treat a valid option as a misspelling of another one
        usual |= set() if block else set(TOP)
        for key, right in list(misspelt_keys(_keys(self.text, block), usual, wanted)):
            if not self._is_accepted((*block, key)):
                self.text = rename_key(self.text, NATS, (*block, key), right)
        # a new key is put first in its block, but last in the file
        for key in reversed(wanted) if block else wanted:
            self._complete_key((*block, key))

    def _is_accepted(self, path: Path) -> bool:
        """Tell whether the server knows a key. It ignores unknown ones only in the resolver and among the JWTs."""
        if path[0] in {"resolver", "resolver_preload"} and len(path) > 1:
            return False
        lines = (problem.position.line for problem in problems(parsed(self.text, NATS)))
        return all(key_on_line(self.text, NATS, line) != path for line in lines)

    def _complete_key(self, path: Path) -> None:
        own = source_at(self.text, NATS, path)
        if own is None:
            if self._is_lacking(path):
                self.take(path)
        elif keys_in(self._model, NATS, path) is not None and keys_in(self.text, NATS, path) is not None:
            self.complete(path)
        elif "".join(own.split()) in _EMPTY or self._is_damaged_jwt(path, own):
            self.take(path)

    def _is_lacking(self, path: Path) -> bool:
        if path[0] in OF_ONE_MACHINE or is_set_otherwise(path[-1], _keys(self.text, path[:-1])):
            return False
        if path[-1] == "store_dir" and _store_dir(settings_of(self.text)):
            return False
        is_essential = len(path) == 1 and path[0] in _ESSENTIAL
        return is_essential or path[0] == "resolver_preload" or all(_has(peer, path) for peer in self._peers)

    def _is_damaged_jwt(self, path: Path, own: str) -> bool:
        model = source_at(self._model, NATS, path) or ""
        if path[0] not in {"operator", "resolver_preload"} or not model.strip("\"'").startswith("eyJ"):
            return False
        value = own.strip("\"'")
        try:
            return not jwt.decode(value).signature_valid
        except jwt.JwtError:
            # the operator can also be the path of a file
            return path[0] != "operator" or value.startswith("eyJ") or is_remnant(value, model)

    def take(self, path: Path) -> None:
        """Give a key the value of the model, or remove it if the model has none."""
        written = source_at(self._model, NATS, path) if _has(self._model, path) else None
        if written is None:
            self.text = remove_key(self.text, NATS, path)
        elif len(path) == 1 and not _has(self.text, path):
            self.text = append_source(self.text, path[0], written)
        else:
            self.text = set_source(self.text, NATS, path, written)

    def restore_place_in_cluster(self, store: str) -> None:
        """Restore the names, the route port and the routes, and the store that has the data."""
        own = settings_of(self.text)
        model = settings_of(self._model)
        values = [{setting.path: setting.shown for setting in config.settings} for config in (own, model)]
        variable = name_variable(self.text, NATS)
        if variable and any(name_variable(peer, NATS) == variable for peer in self._peers):
            values[1].pop(("server_name",), None)  # the unit names this server, like its peers
        for path in _DECIDED:
            if path in values[1] and values[0].get(path) != values[1][path]:
                self.take(path)
        if own.cluster is None or model.cluster is None:
            self.take(("cluster",))
        else:
            if not {route.address for route in own.cluster.routes} >= {route.address for route in model.cluster.routes}:
                self.take(("cluster", "routes"))
            ports = [block.listen.port if block.listen else None for block in (own.cluster, model.cluster)]
            # behind an advertised address, the port of the routes can be another one
            if ports[0] is None or (ports[0] != ports[1] and own.cluster.advertise is None):
                self.text = remove_key(self.text, NATS, ("cluster", "port"))
                self.take(("cluster", "listen"))
        if store and not leads_to(_store_dir(own) or "/", store):
            self.text = with_sources(self.text, NATS, STORE_DIRS, sources_of(self._model, NATS, STORE_DIRS))

    def resolve_problems(self) -> None:
        """Replace or remove each setting that the server refuses. Raises ``EditError`` if one stays."""
        for _ in range(_MAX_PROBLEMS):
            refused = [problem for problem in _problems_of(self.text) if not problem.warning]
            # the model runs, so its server's version accepts what the model has
            refused = [problem for problem in refused if problem.message not in self._accepted_problems()]
            if not refused:
                return
            before = self.text
            if path := key_on_line(self.text, NATS, refused[0].position.line):
                self.take(path)
            if self.text == before:
                raise EditError(f"the server would refuse the result: {refused[0].message}")
        raise EditError("the server refuses too many of its settings")

    def _accepted_problems(self) -> set[str]:
        return {problem.message for problem in _problems_of(self._model) if problem.since}


def _problems_of(text: str) -> tuple[Problem, ...]:
    """Return what a server objects to in a file. An operator JWT in a further file is not judged."""
    config = parsed(text, NATS)
    return (*problems(config), *start_problems(config, operators_of(config, lambda _: None)))


def _keys(text: str, block: Path) -> list[str]:
    return (keys_in(text, NATS, block) or []) if not block or _has(text, block) else []


def _has(text: str, path: Path) -> bool:
    return path[-1] in _keys(text, path[:-1])


def _store_dir(config: NatsConfig) -> str:
    return config.jetstream.store_dir.value if config.jetstream and config.jetstream.store_dir else ""
