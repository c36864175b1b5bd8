"""Mends a symphony.config from those of the peers. Only ``network.uiport`` is a node's own."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from itertools import chain
from typing import Any, Final

from symphony_doctor.changes.derivation.spelling import is_remnant, misspelt_keys
from symphony_doctor.formats.json_edit import JsonEditError, replace_value, written_value
from symphony_doctor.formats.json_places import json_or_none
from symphony_doctor.formats.nats import jwt, nkey
from symphony_doctor.model.shared_host import documented_port
from symphony_doctor.safety.file_damage import SYMPHONY

KeyPath = tuple[str, ...]
_UI_PORT: Final = ("network", "uiport")
_WRITTEN_UI_PORT: Final = re.compile(r'"uiport"\s*:\s*(\d{1,5})\s*[,}\n]')
_ABSENT: Final = object()


def mended_settings(own: str, peers: Sequence[str], *, shares_machine: bool, keeps_port: bool) -> str:
    """Return a node's damaged symphony.config ``own``, repaired from the files of its ``peers``. All are JSON texts.

    The first peer is the model, from which values are copied. Only damaged keys are replaced, unless the file is not
    a usable JSON object: then it becomes the model's. With ``keeps_port``, the node's UI port stays if it can still
    be read. Otherwise the node gets the model's, or a free one if it ``shares_machine`` with a peer.
    """
    peer_documents = [json.loads(peer) for peer in peers]
    text_with_own_port = own if keeps_port else ""
    port = _ui_port(text_with_own_port, peer_documents, shares_machine=shares_machine)
    model = peers[0].encode()
    if port is not None:  # None means that the model's port fits
        model = replace_value(model, SYMPHONY, _UI_PORT, str(port), adds=True)
    document = json_or_none(own)
    if not isinstance(document, dict) or not document:
        return model.decode()
    merger = _Merger(own.encode(), model, peer_documents)
    try:
        if not keeps_port:
            # remove the faulty port, so that it counts as missing
            merger.content = replace_value(merger.content, SYMPHONY, _UI_PORT, None)
        # this repairs `merger.content` in place, from the top-level object down
        merger.complete(group=(), own=json.loads(merger.content), model=json.loads(model))
    except JsonEditError:
        # a key is there twice, so its value is not certain
        return model.decode()
    return merger.content.decode()


def _ui_port(own: str, peers: Sequence[Any], *, shares_machine: bool) -> int | None:
    """Return the node's own port if it can be read, else a free one; ``None`` if that of the model fits."""
    match = _WRITTEN_UI_PORT.search(own)
    own_port = int(match[1]) if match else 0
    if own_port:
        return own_port
    peer_values = (_value_at(peer, _UI_PORT) for peer in peers)
    taken_ports = [port for port in peer_values if isinstance(port, int)]
    if not taken_ports or not shares_machine:
        return None
    return documented_port(min(taken_ports), taken_ports) or max(taken_ports) + 1


class _Merger:
    """A file that is being mended. It gets the keys that all ``peers`` have, and every seed and JWT of the model."""

    def __init__(self, content: bytes, model: bytes, peers: Sequence[Any]) -> None:
        self.content = content
        self._model = model
        self._peers = peers

    def complete(self, group: KeyPath, own: dict[str, Any], model: dict[str, Any]) -> None:
        """Repair the JSON object at ``group``, and those inside it. ``own`` and ``model`` are its two versions."""
        self._correct_misspelt_keys(group, own, model)
        for key, model_value in reversed(model.items()):
            path = (*group, key)
            value = own.get(key, _ABSENT)
            if isinstance(value, dict) and isinstance(model_value, dict) and value:
                self.complete(path, value, model_value)
            elif self._is_damaged(path, value, model_value):
                written = written_value(self._model, SYMPHONY, path)
                self.content = replace_value(self.content, SYMPHONY, path, written, adds=True)

    def _correct_misspelt_keys(self, group: KeyPath, own: dict[str, Any], model: dict[str, Any]) -> None:
        """Rename each key that no peer has and that resembles a missing one, both in the file and in ``own``."""
        keys_of_peers: set[str] = set()
        for peer in self._peers:
            peer_object = _value_at(peer, group)
            if isinstance(peer_object, dict):
                keys_of_peers.update(peer_object)
        for key, right_key in list(misspelt_keys(own, keys_of_peers, model)):
            written = written_value(self.content, SYMPHONY, (*group, key))
            self.content = replace_value(self.content, SYMPHONY, (*group, key), None)
            self.content = replace_value(self.content, SYMPHONY, (*group, right_key), written, adds=True)
            own[right_key] = own.pop(key)

    def _is_damaged(self, path: KeyPath, value: object, model_value: object) -> bool:
        """Tell whether the node's value at ``path`` must be replaced by the model's.

        The value is damaged if it is empty by mistake, lacks a seed or a JWT that the model has, or is a salt that has
        lost characters. Any other difference may be a change on purpose.
        """
        if value == model_value:
            return False
        if _is_empty(value):
            return self._is_empty_by_mistake(path, value, model_value)
        lost_seeds_and_jwts = _public_keys_in(model_value) - _public_keys_in(value)
        if lost_seeds_and_jwts:
            return True
        if path[-1] == "salt" and isinstance(value, str) and isinstance(model_value, str):
            return is_remnant(value, model_value)
        return False

    def _is_empty_by_mistake(self, path: KeyPath, value: object, model_value: object) -> bool:
        """Tell whether the node's empty or absent ``value`` at ``path`` should have content.

        It should if all peers have a value there, or if the model has a seed or a JWT there. An absent key is also a
        mistake if all peers have the key, even with an empty value.
        """
        all_peers_have_value = not any(_is_empty(_value_at(peer, path)) for peer in self._peers)
        if all_peers_have_value or _public_keys_in(model_value):
            return True
        return value is _ABSENT and self._is_everywhere(path)

    def _is_everywhere(self, path: KeyPath) -> bool:
        return all(_value_at(peer, path) is not _ABSENT for peer in self._peers)


def _is_empty(value: object) -> bool:
    return value is _ABSENT or value is None or value in ("", [], [""], {})


def _value_at(document: Any, path: KeyPath) -> Any:  # noqa: ANN401 - JSON
    for key in path:
        document = document.get(key, _ABSENT) if isinstance(document, dict) else _ABSENT
    return document


def _public_keys_in(value: object) -> set[str]:
    """Return the public keys of the valid seeds and JWTs anywhere in a JSON value, as ``seed KEY`` and ``JWT KEY``."""
    if isinstance(value, dict | list):
        items = value.values() if isinstance(value, dict) else value
        return set(chain.from_iterable(map(_public_keys_in, items)))
    if not isinstance(value, str):
        return set()
    return _keys_of_seeds(value) | _key_of_jwt(value)


def _keys_of_seeds(text: str) -> set[str]:
    """Return ``seed KEY`` with the public key of each usable seed in a text."""
    # the search also finds private keys, which have no kind, and seeds in lower case, which are not usable
    seeds = (text[span.start : span.end] for span in nkey.find_seeds(text) if span.kind is not None)
    return {f"seed {nkey.public_of_seed(seed)}" for seed in seeds if seed.isupper()}


def _key_of_jwt(text: str) -> set[str]:
    """Return ``JWT KEY`` with the subject of a text that is a validly signed JWT; nothing for any other text."""
    try:
        token = jwt.decode(text)
    except jwt.JwtError:
        return set()
    return {f"JWT {token.subject}"} if token.signature_valid else set()
