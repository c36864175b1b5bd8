"""The servers' own answers: kept packed until it is known which node each is of.

They are written as they came, but for what tenants and operators write as they like: metadata and descriptions.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

import msgspec

from symphony_doctor.bundles.files import BundleText
from symphony_doctor.formats.nats.stream_meta import masked_text
from symphony_doctor.formats.position import NOT_JSON

MAX_BYTES: Final = 64 * 1024 * 1024
"""Bytes of all answers together, packed; those that come after are counted and not kept."""

_FAST: Final = 1


class Answers:
    """Collects answers while servers are asked: call it with the server's id, the endpoint and the answer."""

    __slots__ = ("_fingerprint", "_kept", "_left", "_most", "dropped")

    def __init__(self, fingerprint: Callable[[str], str], most: int = MAX_BYTES) -> None:
        self._fingerprint = fingerprint
        self._kept: list[tuple[str, str, bytes]] = []
        self._left = self._most = most
        self.dropped = 0

    def clear(self) -> None:
        """Discard all answers, before the servers are asked again."""
        self._kept = []
        self._left = self._most
        self.dropped = 0

    def __call__(self, server_id: str, endpoint: str, answer: bytes) -> None:
        """Keep one answer."""
        packed = zlib.compress(answer, _FAST)
        if len(packed) > self._left:
            self.dropped += 1
            return
        self._left -= len(packed)
        self._kept.append((server_id, endpoint, packed))

    def files(self, folders: Mapping[str, str]) -> Iterator[BundleText]:
        """Yield each answer as a file; ``folders`` are those of the servers by their id.

        The second and further answers of one server to one endpoint, such as pages of JSZ, are numbered.
        """
        seen: dict[tuple[str, str], int] = {}
        for server_id, endpoint, packed in self._kept:
            number = seen[server_id, endpoint] = seen.get((server_id, endpoint), 0) + 1
            name = endpoint if number == 1 else f"{endpoint}-{number}"
            folder = folders.get(server_id, server_id)
            text = masked_answer(zlib.decompress(packed), self._fingerprint).decode("utf-8", "replace")
            yield BundleText(f"answers/{folder}/{name}.json", text, f"{endpoint} of {server_id[:8]}")


def masked_answer(answer: bytes, fingerprint: Callable[[str], str]) -> bytes:
    """Return an answer with metadata and descriptions masked; what is not JSON comes back as it is."""
    if not any(word in answer for word in _FREE):
        return answer
    try:
        document = msgspec.json.decode(answer)
        _mask(document, fingerprint)
        return msgspec.json.encode(document)
    except NOT_JSON:
        return answer


_FREE: Final = (b'"metadata"', b'"description"')


def _mask(value: Any, fingerprint: Callable[[str], str]) -> None:  # noqa: ANN401 - any JSON
    if isinstance(value, list):
        for each in value:
            _mask(each, fingerprint)
    elif isinstance(value, dict):
        # the description of an error is the server's own
        is_error = "code" in value or "err_code" in value
        for key, part in value.items():
            if key == "metadata" or (key == "description" and not is_error):
                value[key] = masked_text(part, fingerprint)
            elif isinstance(part, dict | list):
                _mask(part, fingerprint)
