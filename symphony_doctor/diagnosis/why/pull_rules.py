"""A pull request, and the rules by which a server refuses it (``processNextMsgRequest`` of nats-server)."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from msgspec import Struct, ValidationError, convert

from symphony_doctor.diagnosis.why.responses import PullRefusal, decode_or_none
from symphony_doctor.model.server_versions import PRIORITY_GROUPS, PULL_PRIORITIES
from symphony_doctor.model.timing import NANOSECONDS
from symphony_doctor.model.words import first_few

_HIGHEST_PRIORITY: Final = 9
_PUSH: Final = PullRefusal(
    "push",
    "it has a deliver_subject, which makes it a push consumer",
    "Subscribe to its deliver_subject, or use a pull consumer of another name",
)
_INVALID: Final = PullRefusal(
    "json",
    "their JSON is not valid",
    "Correct the pull request in the client. Durations are whole numbers of nanoseconds",
)


class Pull(Struct, frozen=True):
    """The body of a pull request. Durations are in nanoseconds, and 0 means that a field is not set."""

    batch: int = 0
    expires: int = 0
    max_bytes: int = 0
    no_wait: bool = False
    idle_heartbeat: int = 0
    group: str = ""
    min_pending: int = 0
    min_ack_pending: int = 0
    id: str = ""
    priority: int = 0
    is_json: bool = True


def pull_in(body: bytes) -> Pull | None:
    """Parse the body of a pull request as a server does. Return ``None`` if it has invalid JSON.

    A body that is not a JSON object is the size of the batch. If it is not a number either, it asks for one message.
    """
    text = body.strip()
    if not text.startswith(b"{"):
        is_number = re.fullmatch(rb"[+-]?[0-9]{1,18}", text)
        return Pull(batch=int(text) if is_number else 1, is_json=False)
    fields = decode_or_none(text, dict[str, Any])
    if fields is None:
        return None
    # Go ignores null, and the case of keys
    values = {key.lower(): value for key, value in fields.items() if value is not None}
    try:
        return convert(values | {"is_json": True}, Pull)
    except ValidationError:
        return None


def refusal_of(pull: Pull | None, config: Mapping[str, Any]) -> PullRefusal | None:
    """Return the first rule that a pull breaks, in the order of the server.

    ``pull`` is ``None`` if its JSON is invalid. ``config`` is the configuration of the consumer.
    """
    if config.get("deliver_subject"):
        return _PUSH
    if pull is None:
        return _INVALID
    if refusal := _heartbeat_refusal(pull):
        return refusal
    if refusal := _limit_refusal(pull, config):
        return refusal
    return _priority_refusal(pull, config)


def limits_in(config: Mapping[str, Any]) -> list[str]:
    """Return the settings by which a consumer can refuse a pull, such as ``max_batch = 5``."""
    limits = []
    if batch := config.get("max_batch"):
        limits.append(f"max_batch = {batch}")
    if expires := config.get("max_expires"):
        limits.append(f"max_expires = {_in_seconds(expires)}")
    if size := config.get("max_bytes"):
        limits.append(f"max_bytes = {size}")
    if _priority_policy(config) != "none":
        limits.append(f"priority_groups = {_format_groups(config)} for its priority_policy")
    return limits


def _heartbeat_refusal(pull: Pull) -> PullRefusal | None:
    """Return a refusal if the idle heartbeat of a pull is more than half of its expiry."""
    if pull.idle_heartbeat <= 0 or 2 * pull.idle_heartbeat <= pull.expires:
        return None
    heartbeat = _in_seconds(pull.idle_heartbeat)
    reason = f"their idle_heartbeat of {heartbeat} exceeds half their expires of {_in_seconds(pull.expires)}"
    return PullRefusal("heartbeat", reason, "Let the client set an expiry of at least twice its idle heartbeat")


def _limit_refusal(pull: Pull, config: Mapping[str, Any]) -> PullRefusal | None:
    """Return a refusal if a pull exceeds max_batch, max_expires or max_bytes of its consumer. 0 means no limit."""
    max_batch = config.get("max_batch", 0)
    if 0 < max_batch < pull.batch:
        return PullRefusal(
            "max_batch",
            f"their batch is {pull.batch} messages, and its max_batch is {max_batch}",
            f"Let the client fetch a batch of at most {max_batch}, or raise max_batch of the consumer",
        )
    max_expires = config.get("max_expires", 0)
    if 0 < max_expires < pull.expires:
        return PullRefusal(
            "max_expires",
            f"their expires is {_in_seconds(pull.expires)}, and its max_expires is {_in_seconds(max_expires)}",
            f"Let the client wait at most {_in_seconds(max_expires)} in a fetch, or raise max_expires of the consumer",
        )
    max_bytes = config.get("max_bytes", 0)
    if 0 < max_bytes < pull.max_bytes:
        return PullRefusal(
            "max_bytes",
            f"their max_bytes is {pull.max_bytes}, and its max_bytes is {max_bytes}",
            f"Let the client fetch at most {max_bytes} bytes, or raise max_bytes of the consumer",
        )
    return None


def _priority_refusal(pull: Pull, config: Mapping[str, Any]) -> PullRefusal | None:
    """Return a refusal if the priority options of a pull do not fit the policy or the groups of its consumer.

    Return ``None`` if they fit, if the pull is not JSON and so has no options, or if the consumer's server is too
    old to know priority groups.
    """
    # a server before 2.11 does not write its version into the metadata
    version = config.get("metadata", {}).get("_nats.ver", "")
    if not pull.is_json or version not in PRIORITY_GROUPS:
        return None
    if refusal := _option_of_other_policy(pull, config):
        return refusal
    if version in PULL_PRIORITIES and not 0 <= pull.priority <= _HIGHEST_PRIORITY:
        return PullRefusal("priority", f"their priority is {pull.priority}", "Use a priority from 0 to 9 in the client")
    return _priority_group_refusal(pull, config)


def _option_of_other_policy(pull: Pull, config: Mapping[str, Any]) -> PullRefusal | None:
    """Return a refusal if a pull has an option that needs another priority_policy than its consumer has."""
    policy = _priority_policy(config)
    if (pull.min_pending or pull.min_ack_pending) and policy != "overflow":
        reason = "they set min_pending or min_ack_pending, and its priority_policy is not overflow"
        return PullRefusal("overflow", reason, "Remove these options from the client, or use an overflow consumer")
    if pull.id and policy != "pinned_client":
        reason = "they have the id of a pin, and its priority_policy is not pinned_client"
        return PullRefusal("pinned", reason, "Restart the client, or use a consumer with that policy")
    return None


def _priority_group_refusal(pull: Pull, config: Mapping[str, Any]) -> PullRefusal | None:
    """Return a refusal if a consumer has a priority_policy, and a pull names none of its priority_groups."""
    if _priority_policy(config) == "none" or pull.group in config.get("priority_groups", ()):
        return None
    reason = "their priority group is not one of its own" if pull.group else "they name no priority group"
    return PullRefusal("group", reason, f"Let the client name one of its priority_groups: {_format_groups(config)}")


def _priority_policy(config: Mapping[str, Any]) -> str:
    return config.get("priority_policy") or "none"


def _format_groups(config: Mapping[str, Any]) -> str:
    return first_few(config.get("priority_groups", ()), 3)


def _in_seconds(nanoseconds: int) -> str:
    return f"{nanoseconds / NANOSECONDS:.9g} s"
