"""The subjects that a message gets through mappings and imports, and those that a mirror or a source uses."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any

from msgspec import Struct

from symphony_doctor.diagnosis.why.responses import AccountState, ImportOrExport
from symphony_doctor.model.jetstream import Stream, StreamConfig
from symphony_doctor.model.subjects import covers, overlap

API_PREFIX = "$JS.API"


def mapped_subjects(states: Iterable[AccountState], subject: str) -> list[str]:
    """Return the distinct subjects to which an account maps a subject; the subject itself if no mapping applies.

    ``states`` are that one account as each server has it.
    """
    mapped = []
    for state in states:
        for source, destinations in state.mappings.items():
            if covers(source, subject):
                mapped += [apply_mapping(subject, source, destination.subject) for destination in destinations]
    return list(dict.fromkeys(mapped)) if mapped else [subject]


def import_targets(states: Iterable[AccountState], subject: str) -> Iterator[tuple[str, str]]:
    """Yield the exporting account and the subject there, for each valid service import of a subject.

    ``states`` are the importing account as each server has it, so a target can repeat.
    """
    for state in states:
        for share in state.imports:
            if share.type == "service" and not share.invalid and overlap(share.local, subject):
                yield share.account, exported_subject(share, subject)


def exported_subject(share: ImportOrExport, subject: str) -> str:
    """Return the subject in the exporting account for which an import has a local ``subject``."""
    return apply_mapping(subject, share.local, share.remote)


def apply_mapping(subject: str, source: str, destination: str) -> str:
    """Return the subject that a message gets from a mapping of the pattern ``source`` to the pattern ``destination``.

    The placeholders in ``destination`` are filled with the tokens of ``subject`` that the wildcards of ``source``
    match. Placeholders are ``*``, ``>``, ``$1`` and ``{{wildcard(1)}}``. Any other function becomes ``*``. For
    example, the mapping of ``a.*.>`` to ``b.$1.>`` turns ``a.x.y`` into ``b.x.y``.
    """
    tokens = subject.split(".")
    source_tokens = source.split(".")
    captures = [token for token, pattern in zip(tokens, source_tokens, strict=False) if pattern == "*"]
    captures_by_number = {str(number): token for number, token in enumerate(captures, 1)}
    remaining_captures = iter(captures)
    # the tokens that a final > in ``source`` matches
    tail = ".".join(tokens[len(source_tokens) - 1 :])

    def fill(placeholder: re.Match[str]) -> str:
        """Return the part of the subject that a placeholder stands for; a wildcard if that is unknown."""
        if placeholder[0] == ">":
            return tail or ">"
        if placeholder[0] == "*":
            return next(remaining_captures, "*")
        dollar_number, function_number = placeholder.groups()
        return captures_by_number.get(dollar_number or function_number, "*")

    return re.sub(r"\$(\d+)|\{\{ *[wW]ildcard *\( *(\d+) *\) *\}\}|\{\{.*?\}\}|\*|>$", fill, destination)


class OriginConfig(Struct, frozen=True):
    """The ``mirror`` of a stream or one of its ``sources``. ``field`` is that word, and ``config`` its JSON."""

    field: str
    config: Mapping[str, Any]

    @property
    def name(self) -> str:
        """Return the name of the stream that is copied."""
        return str(self.config.get("name", ""))

    @property
    def api_prefix(self) -> str:
        """Return the prefix of the JetStream API of another account or domain; empty for the stream's own."""
        return str(self.config.get("external", {}).get("api", ""))

    @property
    def deliver_prefix(self) -> str:
        """Return the prefix of the subject on which the messages arrive; empty for the default."""
        return str(self.config.get("external", {}).get("deliver", ""))

    def request_subject(self, api_prefix: str) -> str:
        """Return the subject on which the server asks for its consumer (stream.go, setupMirrorConsumer).

        With a single filter, the subject has the consumer's name, for which ``x`` stands, and that filter.
        """
        subject = f"{api_prefix.removesuffix('.')}.CONSUMER.CREATE.{self.name}"
        transforms = self.config.get("subject_transforms", [])
        only_filter = self.config.get("filter_subject") or (len(transforms) == 1 and transforms[0].get("src"))
        return f"{subject}.x.{only_filter}" if only_filter else subject

    @property
    def delivery_subject(self) -> str:
        """Return the subject on which the messages arrive. ``x`` stands for its random end."""
        prefix = self.deliver_prefix.removesuffix(".") or "$JS"
        return f"{prefix}.{'M' if self.field == 'mirror' else 'S'}.x"


def origins_of(stream: Stream | None) -> list[OriginConfig]:
    """Return the mirror or the sources of a stream."""
    if stream is None or not (stream.config.mirror or stream.config.sources):
        return []
    document = document_of(stream.config)
    if "mirror" in document:
        return [OriginConfig("mirror", document["mirror"])]
    return [OriginConfig("sources", source) for source in document.get("sources", ())]


def document_of(config: StreamConfig) -> dict[str, Any]:
    """Return the configuration of a stream as JSON, without its empty values and its free text."""
    document: dict[str, Any] = {}
    # ``shown`` has each setting as text, by its dotted path such as "subjects.0"; this loop nests them again
    for path, text in config.shown.items():
        *parents, leaf = path.split(".")
        if path.startswith(("metadata", "description")):
            continue
        section = document
        for key in parents:
            section = section.setdefault(key, {})
        # a value that is not valid JSON stays a text
        section[leaf] = text.strip('"')
        with suppress(ValueError):
            section[leaf] = json.loads(text)
    return dict(_with_lists(document))


def _with_lists(value: Any) -> Any:  # noqa: ANN401 - JSON
    """Turn each object whose keys are list indexes into a list."""
    if not isinstance(value, dict):
        return value
    if value and all(key.isdecimal() for key in value):
        return [_with_lists(value[key]) for key in sorted(value, key=int)]
    return {key: _with_lists(part) for key, part in value.items()}
