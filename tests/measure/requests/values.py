"""The values that a draw can give a field of each kind. `None` omits the field.

A text that starts with `@` is a placeholder for a key, a token or a time: see `identities`.
"""

from __future__ import annotations

from typing import Any

SECOND = 10**9

UNRESTRICTIVE = (0, 100_000, 2**40, "1h")
"""The values that select a server's default or exceed it."""

_VALUES: dict[str, list[Any]] = {
    "count": [0, 1, 2, 100_000],
    "size": [0, 64, 1024, 2**40],
    "sequence": [0, 1, 1_000_000],
    "replicas": [1, 2, 3, 5],
    "assets": [1, 9, 10],  # the lab's own streams must still fit
    "percent": [1, 100],
    "percent_text": ["1%", "100%"],
    "duration": [0, SECOND // 1000, SECOND // 5, 3600 * SECOND],
    "durations": [[SECOND // 1000], [3600 * SECOND]],
    "duration_text": ["1ms", "1s", "1h"],
    "unix_time": ["@time-3600", "@time+2", "@time+3600"],
    "date": ["@date-3600", "@date+3600"],
    "hours": [[{"start": "@clock+3600", "end": "@clock+7200"}], [{"start": "@clock-3600", "end": "@clock+3600"}]],
    "time_zone": ["Asia/Tokyo", "Nowhere/Town"],
    "text": ["changed"],
    "url": ["https://example.com/about"],
    "name": ["other"],
    "words": [["other"]],
    "metadata": [{"team": "other"}],
    "prefix": ["other", "other.API"],
    "networks": [["192.0.2.0/24"], ["127.0.0.0/8"]],
    "connection_types": [["WEBSOCKET"], ["MQTT", "LEAFNODE"], ["STANDARD"]],
    "key": ["@stranger", "@provider", "@stranger-user"],
    "keys": [["@stranger"], ["@stranger-user"]],
    "revocations": [{"@user": "@time+0"}, {"@account": "@time+0"}, {"*": "@time-100"}, {"@stranger-user": "@time+0"}],
    "claim_type": ["user", "account"],
    "cluster_traffic": ["system", "owner"],
    "export_type": ["stream", "service"],
    "response_type": ["Singleton", "Stream", "Chunked"],
    "retention": ["limits", "interest", "workqueue"],
    "discard": ["old", "new"],
    "storage": ["file", "memory"],
    "compression": ["none", "s2"],
    "persist_mode": ["default", "async"],
    "deliver_policy": ["all", "last", "new", "by_start_sequence", "by_start_time", "last_per_subject"],
    "ack_policy": ["none", "all", "explicit", "flow_control"],
    "replay_policy": ["instant", "original"],
    "priority_policy": ["overflow", "pinned_client", "prioritized"],
    "rollup": ["sub", "all", "other"],
    "schedule": ["@every 1h", "0 0 * * * *"],
    "marker_reason": ["MaxAge", "Purge"],
    "operation": ["DEL", "PURGE"],
    "object": [],
}


def values_of(kind: str, old: Any, subjects: list[str]) -> list[Any]:
    """Return the values that differ from the old one. `subjects` are those that the workload uses, the main first."""
    if kind == "fixed":
        return []
    if kind == "own":
        return _misspellings(old) if old else []
    values = [*_VALUES[kind], None] if kind in _VALUES else [*_derived_values(kind, old, subjects), None]
    return [value for index, value in enumerate(values) if value != old and value not in values[:index]]


def _derived_values(kind: str, old: Any, subjects: list[str]) -> list[Any]:
    match kind:
        case "flag":
            return [not old]
        case "subject":
            return _other_subjects(old or subjects[0])
        case "subjects":
            added = [[*(old or []), subject] for subject in subjects]
            return [*added, *([subject] for subject in _other_subjects(subjects[0])), *_without_one(old)]
        case "transforms":
            return [[{"src": subject, "dest": f"other.{subject}"}] for subject in (">", "other.>")]
        case "entries":
            return _without_one(old)
        case "tiers":
            return [{name: tier for name, tier in old.items() if name != dropped} for dropped in old or ()]
        case "token":
            return [old.replace("@token", "@expired-token"), old.replace("@token", "@foreign-token")] if old else []
    raise ValueError(f"unknown kind {kind}")


def _other_subjects(subject: str) -> list[str]:
    """Return a subject in another tree, a sibling, and wider and narrower ones."""
    first, _, rest = subject.partition(".")
    parent = subject.rpartition(".")[0] or first
    return [f"other.{rest or first}", f"{parent}.other", f"{parent}.>", f"{first}.*"]


def _without_one(entries: list[Any] | None) -> list[list[Any]]:
    if not entries or len(entries) == 1:
        return []
    return [entries[:index] + entries[index + 1 :] for index in range(len(entries))]


def _misspellings(name: str) -> list[str]:
    return [name[:-1], name.swapcase(), name[1] + name[0] + name[2:]]
