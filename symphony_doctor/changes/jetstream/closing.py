"""Closed streams: configurations that accept no message, with a metadata key that survives an interruption.

A stream is restored closed, and opened when every replica has been compared with the backup. So such a stream has no
message of a client, and can always be restored again. A stream that is to be replaced is closed first, so that no
message is acknowledged between its last copy and its deletion. A join closes memory streams for the same reason.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping
from typing import Any, Final

from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.errors import RequestFailed
from symphony_doctor.formats.nats.api_responses import Config, StreamInfo

TRIAL: Final = "symphony-doctor-trial-"
"""The start of the name of a trial stream."""

_RESTORING: Final = "symphony-doctor.restoring"
_REPLACING: Final = "symphony-doctor.replacing"
_OWN_SUBJECTS: Final = "_symphony_doctor."
_IN_FLIGHT_SECONDS: Final = 0.25
"""Seconds without a new message after which a closed stream has stored all that it accepted."""


def closed(config: Mapping[str, Any], purpose: str = "closed") -> Config:
    """Return a configuration whose only subject is the doctor's own, and names the ``purpose``."""
    closed_config = {key: value for key, value in config.items() if key != "subject_transform"}
    # a mirror has no subjects
    if not config.get("mirror"):
        closed_config["subjects"] = [f"{_OWN_SUBJECTS}{purpose}.{config['name']}"]
    return closed_config


def is_closed(config: Mapping[str, Any], purpose: str = "closed") -> bool:
    """Tell whether a stream is closed for this purpose."""
    return config.get("subjects") == [f"{_OWN_SUBJECTS}{purpose}.{config['name']}"]


def has_own_subjects(config: Mapping[str, Any]) -> bool:
    """Tell whether a stream has a subject of the doctor, for any purpose."""
    return any(subject.startswith(_OWN_SUBJECTS) for subject in config.get("subjects") or ())


async def close_stream(client: JetStreamClient, config: Config) -> StreamInfo:
    """Apply a ``closed`` configuration, and return the stream once it has stored the last message that it accepted.

    Raises ``RequestFailed`` if a client changes the stream's subjects meanwhile.
    """
    info = await client.update_stream(config)
    while True:
        await asyncio.sleep(_IN_FLIGHT_SECONDS)
        earlier_last_sequence = info.state.last_seq
        info = await client.stream(info.name)
        if info.config.get("subjects") != config["subjects"]:
            raise RequestFailed(f"a client has changed the existing stream {info.name}. Stop that client")
        # sources keep adding messages to a closed stream, so it may never come to rest
        if info.state.last_seq == earlier_last_sequence or config.get("sources"):
            return info


def for_restore(config: Mapping[str, Any], backup: str, consumers: int = 0) -> Config:
    """Return the closed configuration with which an archive is loaded. Its metadata names the ``backup``.

    It lacks subjects and sources, and the limits that an update can set below what a stream has. ``consumers`` is the
    number in the archive. With ``first_seq``, the versions ``PURGES_AT_FIRST_SEQ`` purge the stream that they have
    just loaded.
    """
    omitted_keys = {"sources", "max_msg_size", "first_seq"}
    if 0 < config.get("max_consumers", 0) < consumers:
        omitted_keys.add("max_consumers")
    settings = {key: value for key, value in closed(config).items() if key not in omitted_keys}
    metadata = {**(config.get("metadata") or {}), _RESTORING: backup}
    return {**settings, "sealed": False, "metadata": metadata}


def restoring(config: Mapping[str, Any]) -> str:
    """Return the backup from which a stream is being restored; empty for any other stream."""
    # a client that updates the stream can keep the metadata key, and give it subjects
    has_no_client_subject = all(subject.startswith(_OWN_SUBJECTS) for subject in config.get("subjects") or ())
    return str((config.get("metadata") or {}).get(_RESTORING, "")) if has_no_client_subject else ""


def is_trial(config: Mapping[str, Any]) -> bool:
    """Tell whether a stream is a trial stream of the doctor."""
    return config["name"].startswith(TRIAL) and bool(restoring(config))


def for_replacement(config: Mapping[str, Any]) -> Config:
    """Return the configuration of an existing stream without its subjects, which ``reopened`` gives back."""
    if not config.get("subjects") or config.get("sealed") or is_replacing(config):
        return dict(config)
    subject_settings = {key: config[key] for key in ("subjects", "subject_transform") if key in config}
    return {**closed(config), "metadata": {**(config.get("metadata") or {}), _REPLACING: json.dumps(subject_settings)}}


def is_replacing(config: Mapping[str, Any]) -> bool:
    """Tell whether a stream was closed for its replacement."""
    return _REPLACING in (config.get("metadata") or {}) and is_closed(config)


def reopened(config: Mapping[str, Any]) -> Config:
    """Return the configuration that a stream had before ``for_replacement``.

    ``for_replacement`` closes a stream to publishers: it removes the subjects, and saves them as JSON in the metadata.
    This removes that entry from the metadata, and puts the subjects back if the stream is still closed.
    """
    metadata = dict(config.get("metadata") or {})
    try:
        saved_settings = dict(json.loads(metadata.pop(_REPLACING)))
    except (KeyError, ValueError, TypeError):
        return dict(config)  # it was not closed for a replacement, or the metadata is not valid
    reopened_config = {**config, "metadata": metadata}
    # a stream that is no longer closed has got subjects from a client, which stay
    if is_replacing(config):
        reopened_config |= {
            key: saved_settings[key] for key in ("subjects", "subject_transform") if key in saved_settings
        }
    return reopened_config
