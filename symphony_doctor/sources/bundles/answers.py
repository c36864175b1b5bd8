"""The raw responses of the servers. They stay compressed in memory until it is known which node each belongs to.

A bundle has them unchanged, except that metadata and descriptions are masked: users can write anything there.
"""

from __future__ import annotations

import zlib
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

import msgspec

from symphony_doctor.formats.nats.stream_meta import masked_text
from symphony_doctor.formats.position import NOT_JSON
from symphony_doctor.sources.bundles.files import BundleText

MAX_BYTES: Final = 64 * 1024 * 1024
"""The limit for all responses together, compressed. Those that do not fit are only counted."""

_FASTEST_COMPRESSION: Final = 1


class Answers:
    """Collects answers while servers are asked: call it with the server's id, the endpoint and the answer."""

    __slots__ = ("_compressed", "_fingerprint", "_free_bytes", "_max_bytes", "dropped")

    def __init__(self, fingerprint: Callable[[str], str], most: int = MAX_BYTES) -> None:
        self._fingerprint = fingerprint
        self._compressed: list[tuple[str, str, bytes]] = []
        self._free_bytes = self._max_bytes = most
        self.dropped = 0

    def clear(self) -> None:
        """Discard all answers, before the servers are asked again."""
        self._compressed = []
        self._free_bytes = self._max_bytes
        self.dropped = 0

    def __call__(self, server_id: str, endpoint: str, answer: bytes) -> None:
        """Keep one answer."""
        packed = zlib.compress(answer, _FASTEST_COMPRESSION)
        if len(packed) > self._free_bytes:
            self.dropped += 1
            return
        self._free_bytes -= len(packed)
        self._compressed.append((server_id, endpoint, packed))

    def files(self, folders: Mapping[str, str]) -> Iterator[BundleText]:
        """Yield each response as a file, in the folder that ``folders`` has for the ID of its server.

        Further responses of one server to one endpoint, such as pages of JSZ, are numbered from 2.
        """
        response_counts = Counter[tuple[str, str]]()
        for server_id, endpoint, packed in self._compressed:
            response_counts[server_id, endpoint] += 1
            number = response_counts[server_id, endpoint]
            name = endpoint if number == 1 else f"{endpoint}-{number}"
            folder = folders.get(server_id, server_id)
            text = masked_answer(zlib.decompress(packed), self._fingerprint).decode("utf-8", "replace")
            yield BundleText(f"answers/{folder}/{name}.json", text, f"{endpoint} of {server_id[:8]}")


def masked_answer(answer: bytes, fingerprint: Callable[[str], str]) -> bytes:
    """Return an answer with metadata and descriptions masked; what is not JSON comes back as it is."""
    if not any(word in answer for word in _FREE_TEXT_KEYS):
        return answer
    try:
        document = msgspec.json.decode(answer)
        _mask(document, fingerprint)
        return msgspec.json.encode(document)
    except NOT_JSON:
        return answer


_FREE_TEXT_KEYS: Final = (b'"metadata"', b'"description"')


def _mask(value: Any, fingerprint: Callable[[str], str]) -> None:  # noqa: ANN401 - any JSON
    """Mask all metadata and descriptions in a decoded JSON value, in place."""
    if isinstance(value, list):
        for item in value:
            _mask(item, fingerprint)
    elif isinstance(value, dict):
        # the description of an error is the server's own
        is_error = "code" in value or "err_code" in value
        for key, content in value.items():
            if key == "metadata" or (key == "description" and not is_error):
                value[key] = masked_text(content, fingerprint)
            elif isinstance(content, dict | list):
                _mask(content, fingerprint)
