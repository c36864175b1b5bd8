"""Mends a nats.config with as few changes as possible. What it lacks comes from a model; the rest stays as it is."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import chain
from typing import Final

from symphony_doctor.changes.derivation.nats_config import name_variable
from symphony_doctor.changes.derivation.nats_model import leads_to, settings_of
from symphony_doctor.changes.derivation.own_settings import STORE_DIRS, sources_of, with_sources
from symphony_doctor.changes.derivation.spelling import is_remnant, misspelt_keys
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
from symphony_doctor.formats.nats.salvage import parse_without_includes, readable_part
from symphony_doctor.model.configuration import NatsConfig
from symphony_doctor.safety.file_damage import NATS, OF_ONE_MACHINE, is_set_otherwise
from symphony_doctor.sources.node.startup import operators_of

_SETTINGS_WITH_ONE_RIGHT_VALUE: Final = (("server_name",), ("system_account",), ("cluster", "name"))
"""Settings that have only one right value."""
_ESSENTIAL: Final = frozenset({"server_name", "cluster", "jetstream", "operator", "resolver", "resolver_preload"})
_EMPTY: Final = frozenset({'""', "''", "[]"})
_MAX_PROBLEMS: Final = 50


def mended_config(own: str, model: str, peers: Sequence[str], faulty_lines: Iterable[int], store: str) -> str:
    """Return a node's damaged nats.config ``own``, repaired from ``model`` with as few changes as possible.

    ``model`` is the file that the node would get if it joined anew, and ``peers`` are the files of the other nodes.
    ``faulty_lines`` have values that are known to be wrong. ``store`` is the store_dir that has the data, if that is
    known. Raise ``EditError`` or ``FormatError`` if the file cannot be repaired.
    """
    readable = readable_part(_without_cut_line(own, (model, *peers)))
    if not keys_in(readable, NATS, ()):
        return _comments_before(readable, model)  # no setting is left
    is_intact = readable == own
    # line numbers are only reliable in an intact file
    faulty_paths = [key_on_line(own, NATS, line) for line in faulty_lines] if is_intact else []
    # a file that was cut has also lost what only some peers set, so it gets all settings of the model
    peers_that_must_agree = peers if is_intact else ()
    merger = _Merger(readable, model, peers_that_must_agree)
    # each of these steps changes `merger.text`
    merger.complete(block=())  # correct misspelt keys and add missing ones, from the top level down
    for path in filter(None, faulty_paths):
        merger.take(path)  # use the model's value
    merger.restore_place_in_cluster(store)  # the node's names, routes and store
    merger.resolve_problems()  # replace what the server would still refuse
    return merger.text


def _without_cut_line(text: str, others: Iterable[str]) -> str:
    """Drop a last line that is only the beginning of another file's line, such as ``port: 42``."""
    earlier_lines, _, last_line = text.rpartition("\n")
    fragment = last_line.strip()
    if not fragment:
        return text
    other_lines = {line.strip() for line in chain.from_iterable(map(str.splitlines, others))}
    is_cut = fragment not in other_lines and any(line.startswith(fragment) for line in other_lines)
    return f"{earlier_lines}\n" if is_cut else text


def _comments_before(comments: str, model: str) -> str:
    return f"{comments.rstrip()}\n{model}" if comments.strip() else model


class _Merger:
    """A file that is being mended. Of the model's optional settings, it gets those that all ``peers`` have."""

    def __init__(self, text: str, model: str, peers: Sequence[str]) -> None:
        self.text = text
        self._model = model
        self._peers = peers

    def complete(self, block: Path) -> None:
        """Correct the misspelt keys of a block, and copy from the model what is missing or empty in it and below it.

        ``block`` is a key path in ``self.text``, the file that is being repaired; the empty path is the top level.
        The model is the file that the node should have. A key counts as misspelt if it resembles one of the model's,
        and neither the model, a peer nor the server knows it.
        """
        model_keys = keys_in(self._model, NATS, block) or []
        valid_keys = set(model_keys)
        for peer in self._peers:
            valid_keys.update(_keys(peer, block))
        if not block:
            valid_keys.update(TOP)  # never treat an option of the server as a misspelling of another one
        for key, right_key in list(misspelt_keys(_keys(self.text, block), valid_keys, model_keys)):
            if not self._is_accepted((*block, key)):
                self.text = rename_key(self.text, NATS, (*block, key), right_key)
        # A new key is inserted at the start of a block, but appended at the top level. So the keys of a block are
        # added in reverse, to end up in the order of the model.
        keys_in_order = model_keys[::-1] if block else model_keys
        for key in keys_in_order:
            self._complete_key((*block, key))

    def _is_accepted(self, path: Path) -> bool:
        """Tell whether the server knows a key. It ignores unknown ones only in the resolver and among the JWTs."""
        if path[0] in {"resolver", "resolver_preload"} and len(path) > 1:
            return False
        lines = (problem.position.line for problem in problems(parse_without_includes(self.text, NATS)))
        return all(key_on_line(self.text, NATS, line) != path for line in lines)

    def _complete_key(self, path: Path) -> None:
        """Copy a key from the model if it is absent, empty or damaged. A block is completed key by key."""
        own = source_at(self.text, NATS, path)
        if own is None:
            if self._is_lacking(path):
                self.take(path)
        elif keys_in(self._model, NATS, path) is not None and keys_in(self.text, NATS, path) is not None:
            self.complete(path)
        elif "".join(own.split()) in _EMPTY or self._is_damaged_jwt(path, own):
            self.take(path)

    def _is_lacking(self, path: Path) -> bool:
        """Tell whether an absent key must be added: a node needs it, or all peers have it, and nothing replaces it."""
        if path[0] in OF_ONE_MACHINE or is_set_otherwise(path[-1], _keys(self.text, path[:-1])):
            return False
        if path[-1] == "store_dir" and _store_dir(settings_of(self.text)):
            return False  # it is set in the other of its two places
        is_essential = len(path) == 1 and path[0] in _ESSENTIAL
        return is_essential or path[0] == "resolver_preload" or all(_has(peer, path) for peer in self._peers)

    def _is_damaged_jwt(self, path: Path, own: str) -> bool:
        """Tell whether the model has a JWT at ``path``, and the node's value ``own`` is not a validly signed one."""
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
        """Restore what makes the node the same member as before: its names, its routes, and its ``store``."""
        config = settings_of(self.text)
        model = settings_of(self._model)
        self._restore_names(config, model)
        self._restore_routes(config, model)
        if store and not leads_to(_store_dir(config) or "/", store):
            self.text = with_sources(self.text, NATS, STORE_DIRS, sources_of(self._model, NATS, STORE_DIRS))

    def _restore_names(self, config: NatsConfig, model: NatsConfig) -> None:
        """Copy the server name, the cluster name and the system account from the model, where they differ."""
        present_values = {setting.path: setting.shown for setting in config.settings}
        model_values = {setting.path: setting.shown for setting in model.settings}
        variable = name_variable(self.text, NATS)
        if variable and any(name_variable(peer, NATS) == variable for peer in self._peers):
            model_values.pop(("server_name",), None)  # the unit names this server, like its peers
        for path in _SETTINGS_WITH_ONE_RIGHT_VALUE:
            if path in model_values and present_values.get(path) != model_values[path]:
                self.take(path)

    def _restore_routes(self, config: NatsConfig, model: NatsConfig) -> None:
        """Repair the cluster block of a node's ``config`` from the ``model``, the configuration that it should match.

        Copy the routes if one is missing. Copy the listen address if the route port is missing or differs, because
        the peers would not find the node. ``take`` gives a key in ``self.text`` the model's value, or removes it if
        the model has none.
        """
        if config.cluster is None or model.cluster is None:
            self.take(("cluster",))
            return
        present_routes = {route.address for route in config.cluster.routes}
        if any(route.address not in present_routes for route in model.cluster.routes):
            self.take(("cluster", "routes"))
        port = _route_port(config)
        model_port = _route_port(model)
        # a node that advertises an address can listen on another port than its peers connect to
        is_port_wrong = port != model_port and config.cluster.advertise is None
        if port is None or is_port_wrong:
            self.text = remove_key(self.text, NATS, ("cluster", "port"))
            self.take(("cluster", "listen"))

    def resolve_problems(self) -> None:
        """Replace each setting that the server would refuse by the model's, or remove it if the model has none.

        One setting is changed at a time, because each change moves the lines. Raise ``EditError`` if a problem stays.
        """
        for _ in range(_MAX_PROBLEMS):
            refusals = self._refused_settings()
            if not refusals:
                return
            first_refusal = refusals[0]
            text_before = self.text
            if path := key_on_line(self.text, NATS, first_refusal.position.line):
                self.take(path)  # gives the key in `self.text` the model's value, or removes it
            if self.text == text_before:
                raise EditError(f"the server would refuse the result: {first_refusal.message}")
        raise EditError("the server refuses too many of its settings")

    def _refused_settings(self) -> list[Problem]:
        """Return the errors in the text that would keep a server from starting.

        An error in the file of a peer does not count: that server runs, so its version or its Symphony accepts it.
        """
        accepted = {problem.message for problem in chain.from_iterable(map(_problems_of, self._peers))}
        return [problem for problem in _problems_of(self.text) if not (problem.warning or problem.message in accepted)]


def _route_port(config: NatsConfig) -> int | None:
    """Return the port on which a server listens for routes; ``None`` if the configuration has none."""
    return config.cluster.listen.port if config.cluster is not None and config.cluster.listen else None


def _problems_of(text: str) -> tuple[Problem, ...]:
    """Return what a server objects to in a file. An operator JWT in a further file is not judged."""
    config = parse_without_includes(text, NATS)
    # a setting that only the latest releases accept is not damage
    refused = (problem for problem in problems(config) if not problem.until)
    return (*refused, *start_problems(config, operators_of(config, lambda _: None)))


def _keys(text: str, block: Path) -> list[str]:
    return (keys_in(text, NATS, block) or []) if not block or _has(text, block) else []


def _has(text: str, path: Path) -> bool:
    return path[-1] in _keys(text, path[:-1])


def _store_dir(config: NatsConfig) -> str:
    return config.jetstream.store_dir.value if config.jetstream and config.jetstream.store_dir else ""
