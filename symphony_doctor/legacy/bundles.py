"""Conversion of bundles with older schemas to the current schema."""

from __future__ import annotations

import re
from typing import Any, Final

from symphony_doctor.model.jetstream import OWN_NAME, own_name
from symphony_doctor.model.reason import Reason

_SETTINGS_HAVE_THE_NAME: Final = 2
"""The last schema in which a stream's settings held its own name, and each file of a node its whole path."""


def upgrade(document: Any, schema: int) -> Any:  # noqa: ANN401 - JSON
    """Convert the JSON of a snapshot to the newest schema. Invalid parts stay for the decoder to refuse."""
    if schema <= _SETTINGS_HAVE_THE_NAME:
        document = _without_names_and_paths(document)
    return _with_reasons(document) if schema <= _SENTENCES_FOR_REASONS else document


def _without_names_and_paths(value: Any) -> Any:  # noqa: ANN401
    """Remove from a JSON value, at any depth, what schemas after 2 do not store.

    That is the path of each stream directory and account file, and the name of a stream in its own settings.
    """
    if isinstance(value, list):
        return [_without_names_and_paths(item) for item in value]
    if not isinstance(value, dict):
        return value
    is_stream_directory = value.keys() >= {"account", "name", "path", "config"}
    is_account_file = value.keys() == {"name", "path", "size", "token"}
    if is_stream_directory or is_account_file:
        value = {key: item for key, item in value.items() if key != "path"}
    is_stream_config = value.keys() >= {"name", "num_replicas", "settings"} and isinstance(value["settings"], list)
    if is_stream_config:
        return value | {"settings": _settings_without_name(value["settings"], str(value["name"]))}
    return {key: _without_names_and_paths(item) for key, item in value.items()}


def _settings_without_name(settings: list[Any], stream: str) -> list[Any]:
    """Return the settings of a stream without the setting ``name``, and with ``OWN_NAME`` for its name in subjects."""
    name_in_subjects = own_name(stream)
    name_setting = ["name", f'"{stream}"']
    return [_with_name_placeholder(setting, name_in_subjects) for setting in settings if setting != name_setting]


def _with_name_placeholder(setting: Any, name: str) -> Any:  # noqa: ANN401
    match setting:
        case [str(path), str(text)] if name and path.startswith("subjects."):
            return [path, text.replace(name, OWN_NAME)]
    return setting


# --- sentences of missing evidence


_SENTENCES_FOR_REASONS: Final = 3
"""The last schema in which missing evidence held a sentence instead of a reason."""

_REASONS: Final = tuple(
    (re.compile(pattern, re.DOTALL), reason)
    for pattern, reason in (
        (r"(?P<where>\S*) ?refuses connections(?P<tls> in the TLS handshake)?", Reason.REFUSED),
        (r"(?P<where>.*?) ?does not resolve", Reason.UNRESOLVED),
        (r"(?P<where>.*?) ?is no host name", Reason.INVALID_HOST),
        (r"(?P<where>\S*) ?is no port: expected 1 to 65535", Reason.INVALID_PORT),
        (r"(?P<where>\S*) ?has no route to it(?P<tls> in the TLS handshake)?", Reason.NO_ROUTE),
        (r"(?P<where>\S*) ?resets connections(?P<tls> in the TLS handshake)?", Reason.RESET),
        (r"(?P<where>\S*) ?closes connections without a word", Reason.CLOSED),
        (r"(?P<where>\S*) ?cannot be reached: (?P<detail>.*)", Reason.UNREACHABLE),
        (r"(?P<where>\S*) ?does not answer a connection: down, or a firewall drops it", Reason.CONNECT_TIMED_OUT),
        (r"(?P<where>\S*) ?accepts connections and says nothing", Reason.NO_RESPONSE),
        (r"its server is down", Reason.SERVER_DOWN),
        (r"(?P<where>\S+): the connection failed \((?P<detail>.*)\)", Reason.CONNECTION_FAILED),
        (r"(?P<where>\S+): the connection was lost \((?P<detail>.*)\)", Reason.CONNECTION_LOST),
        (r"(?P<where>\S+): no server answers to it any more", Reason.NO_RESPONDER),
        (r"(?P<where>\S+) was not answered in time", Reason.REQUEST_TIMED_OUT),
        (r"(?P<where>\S+) does not accept (?P<name>.*)", Reason.CREDENTIALS_REFUSED),
        (
            r"(?P<name>.*?) belongs to (?P<detail>.*), which is not the system account of this server: it may .*",
            Reason.NOT_SYSTEM_ACCOUNT,
        ),
        (r"no TLS there", Reason.NO_TLS),
        (r"(?P<where>.+) does not exist", Reason.NOT_FOUND),
        (r"(?P<where>.+): permission denied; run as its owner or as root", Reason.PERMISSION_DENIED),
        (r"(?P<where>.+): permission denied on its host; connect as .*", Reason.REMOTE_PERMISSION_DENIED),
        (r"(?P<where>.+) is a loop of symbolic links", Reason.LINK_LOOP),
        (
            r"(?P<where>.+): a part of the path is no directory, expected (?P<detail>.*)",
            Reason.NO_DIRECTORY_IN_PATH,
        ),
        (r"(?P<where>.+) holds more than (?P<detail>[\d,]+) entries", Reason.TOO_MANY_ENTRIES),
        (r"(?P<where>.+) (?:could not be|was not) read in time", Reason.READ_TIMED_OUT),
        (r"(?P<where>.+) changes while it is read", Reason.CHANGING),
        (r"interrupted before it was looked at", Reason.INTERRUPTED),
        (
            r"(?P<name>.*) restarted while it was asked, and again when it was asked once more",
            Reason.RESTARTED,
        ),
        (r"the servers name different leaders of the meta group, and named others .*", Reason.META_LEADER_CHANGED),
        (r"the servers name different leaders of (?P<name>.*), and named others .*", Reason.STREAM_LEADER_CHANGED),
    )
)
"""Sentences that were written to bundles, each with its reason; any other one stays a detail without a reason."""

_PART: Final = re.compile(r"(?P<part>[\w ]*\d[\d,]* of \d[\d,]* [\w ]+) were read: (?P<rest>.*)", re.DOTALL)


def _with_reasons(value: Any) -> Any:  # noqa: ANN401 - JSON
    """Convert all missing evidence in a JSON value, at any depth, from a sentence to a reason."""
    if isinstance(value, list):
        return [_with_reasons(item) for item in value]
    if not isinstance(value, dict):
        return value
    if {"state", "why"} <= value.keys() <= {"state", "why", "where"} and isinstance(value["why"], str):
        return _with_reason(value["state"], value["why"], value.get("where", ""))
    return {key: _with_reasons(item) for key, item in value.items()}


def _with_reason(state: object, why: str, where: object) -> dict[str, object]:
    """Return the JSON of missing evidence for which an old bundle has only the sentence ``why``.

    If the sentence matches a known reason with the same state, return that reason and the values in the sentence, such
    as the address. Otherwise the whole sentence becomes the detail.

    ``state`` is the kind of failure, such as denied or unreachable, and ``where`` is the file or address.
    """
    partial_read = _PART.fullmatch(why)  # as in "3 of 10 accounts were read: SENTENCE"
    sentence = partial_read["rest"] if partial_read else why
    # each pattern matches the sentence that old releases wrote for a reason; its named groups are the fields
    for pattern, reason in _REASONS:
        match = pattern.fullmatch(sentence)
        if match is None or state != reason.state:
            continue
        missing: dict[str, object] = {"state": state, "detail": "", "where": where, "reason": reason.value}
        missing.update(_fields_in_sentence(match))
        if partial_read:
            missing["part"] = partial_read["part"]
        return missing
    return {"state": state, "detail": why, "where": where}


def _fields_in_sentence(match: re.Match[str]) -> dict[str, str]:
    """Return the fields of missing evidence, such as the address, that the named groups have found in an old sentence.

    The group ``tls`` is not a field. It matches a phrase that stands for a fixed detail.
    """
    fields = {name: text for name, text in match.groupdict().items() if text}
    was_in_handshake = fields.pop("tls", "")
    if was_in_handshake:
        fields.setdefault("detail", "during the TLS handshake")
    return fields
