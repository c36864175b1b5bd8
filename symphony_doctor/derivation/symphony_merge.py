"""Mends a symphony.config from those of the peers. Only ``network.uiport`` is a node's own."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from typing import Any, Final

from symphony_doctor.derivation.spelling import is_remnant, misspelt_keys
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
    """Return the text of a node's symphony.config with its damage mended. The first of the ``peers`` is the model."""
    documents = [json.loads(peer) for peer in peers]
    port = _ui_port(own if keeps_port else "", documents, shares_machine=shares_machine)
    model = peers[0].encode()
    if port is not None:
        model = replace_value(model, SYMPHONY, _UI_PORT, str(port), adds=True)
    document = json_or_none(own)
    if not isinstance(document, dict) or not document:
        return model.decode()
    merger = _Merger(own.encode(), model, documents)
    try:
        if not keeps_port:
            merger.content = replace_value(merger.content, SYMPHONY, _UI_PORT, None)
        merger.complete((), json.loads(merger.content), json.loads(model))
    except JsonEditError:
        # a key is there twice, so its value is not certain
        return model.decode()
    return merger.content.decode()


def _ui_port(own: str, peers: Sequence[Any], *, shares_machine: bool) -> int | None:
    """Return the node's own port if it can be read, else a free one; ``None`` if that of the model fits."""
    if (found := _WRITTEN_UI_PORT.search(own)) and int(found[1]):
        return int(found[1])
    taken = [port for peer in peers if isinstance(port := _value_at(peer, _UI_PORT), int)]
    if not taken or not shares_machine:
        return None
    return documented_port(min(taken), taken) or max(taken) + 1


class _Merger:
    """A file that is being mended. It gets the keys that all ``peers`` have, and every seed and JWT of the model."""

    def __init__(self, content: bytes, model: bytes, peers: Sequence[Any]) -> None:
        self.content = content
        self._model = model
        self._peers = peers

    def complete(self, group: KeyPath, own: dict[str, Any], model: dict[str, Any]) -> None:
        """Mend one object and those inside it."""
        groups = (_value_at(peer, group) for peer in self._peers)
        usual = {key for keys in groups if isinstance(keys, dict) for key in keys}
        for key, right in list(misspelt_keys(own, usual, model)):
            written = written_value(self.content, SYMPHONY, (*group, key))
            self.content = replace_value(self.content, SYMPHONY, (*group, key), None)
            self.content = replace_value(self.content, SYMPHONY, (*group, right), written, adds=True)
            own[right] = own.pop(key)
        for key, wanted in reversed(model.items()):
            path = (*group, key)
            value = own.get(key, _ABSENT)
            if isinstance(value, dict) and isinstance(wanted, dict) and value:
                self.complete(path, value, wanted)
            elif self._is_damaged(path, value, wanted):
                written = written_value(self._model, SYMPHONY, path)
                self.content = replace_value(self.content, SYMPHONY, path, written, adds=True)

    def _is_damaged(self, path: KeyPath, value: object, wanted: object) -> bool:
        if value == wanted:
            return False
        if value is _ABSENT or _is_empty(value):
            is_usual = not any(_is_empty(_value_at(peer, path)) for peer in self._peers)
            return is_usual or bool(_keys_in(wanted)) or (value is _ABSENT and self._is_everywhere(path))
        if _keys_in(wanted) - _keys_in(value):
            return True
        # any other value may be a change on purpose, unless it is a secret that has lost characters
        is_text = isinstance(value, str) and isinstance(wanted, str)
        return is_text and path[-1] == "salt" and is_remnant(str(value), str(wanted))

    def _is_everywhere(self, path: KeyPath) -> bool:
        return all(_value_at(peer, path) is not _ABSENT for peer in self._peers)


def _is_empty(value: object) -> bool:
    return value is _ABSENT or value is None or value in ("", [], [""], {})


def _value_at(document: Any, path: KeyPath) -> Any:  # noqa: ANN401 - JSON
    for key in path:
        document = document.get(key, _ABSENT) if isinstance(document, dict) else _ABSENT
    return document


def _keys_in(value: object) -> set[str]:
    """Return the public keys of the valid seeds and JWTs in a value."""
    if isinstance(value, dict | list):
        return {key for item in (value.values() if isinstance(value, dict) else value) for key in _keys_in(item)}
    if not isinstance(value, str):
        return set()
    seeds = (value[span.start : span.end] for span in nkey.find_seeds(value) if span.kind is not None)
    keys = {f"seed {nkey.public_of_seed(seed)}" for seed in seeds if seed.isupper()}
    try:
        token = jwt.decode(value)
    except jwt.JwtError:
        return keys
    return keys | {f"JWT {token.subject}"} if token.signature_valid else keys
