"""Closed streams: configurations that accept no message, with a mark that survives an interruption.

A stream is restored closed, and opened when every replica has been compared with the backup. So a marked stream has no
message of a client, and can always be restored again. A stream that is to be replaced is closed first, so that no
message is acknowledged between its last copy and its deletion.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Final

Config = dict[str, Any]

_RESTORING: Final = "symphony-doctor.restoring"
_REPLACING: Final = "symphony-doctor.replacing"
_OWN_SUBJECTS: Final = "_symphony_doctor."
_CLOSED: Final = f"{_OWN_SUBJECTS}closed"


def for_restore(config: Mapping[str, Any], backup: str) -> Config:
    """Return the configuration with which a stream is restored: without its subjects and its sources."""
    closed = {key: value for key, value in config.items() if key not in {"sources", "subject_transform"}}
    if not config.get("mirror"):
        closed["subjects"] = [f"{_CLOSED}.{config['name']}"]
    return {**closed, "sealed": False, "metadata": {**(config.get("metadata") or {}), _RESTORING: backup}}


def restoring(config: Mapping[str, Any]) -> str:
    """Return the backup from which a stream is being restored; empty for any other stream."""
    # a client that updates the stream can keep the mark, and give it subjects
    is_closed = all(each.startswith(_OWN_SUBJECTS) for each in config.get("subjects") or ())
    return str((config.get("metadata") or {}).get(_RESTORING, "")) if is_closed else ""


def for_replacement(config: Mapping[str, Any]) -> Config:
    """Return the configuration of an existing stream without its subjects, which ``reopened`` gives back."""
    if not config.get("subjects") or config.get("sealed") or is_replacing(config):
        return dict(config)
    kept = {key: config[key] for key in ("subjects", "subject_transform") if key in config}
    return {
        **{key: value for key, value in config.items() if key not in kept},
        "subjects": [f"{_CLOSED}.{config['name']}"],
        "metadata": {**(config.get("metadata") or {}), _REPLACING: json.dumps(kept)},
    }


def is_replacing(config: Mapping[str, Any]) -> bool:
    """Tell whether a stream was closed for its replacement."""
    return _REPLACING in (config.get("metadata") or {}) and config.get("subjects") == [f"{_CLOSED}.{config['name']}"]


def reopened(config: Mapping[str, Any]) -> Config:
    """Return the configuration that a stream had before ``for_replacement``."""
    metadata = dict(config.get("metadata") or {})
    try:
        kept = dict(json.loads(metadata.pop(_REPLACING)))
    except (KeyError, ValueError, TypeError):
        return dict(config)
    kept = kept if is_replacing(config) else {}
    return {
        **config,
        **{key: kept[key] for key in ("subjects", "subject_transform") if key in kept},
        "metadata": metadata,
    }
