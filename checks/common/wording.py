"""Sentences and groupings that several families of checks share."""

from __future__ import annotations

import re
from collections.abc import Generator, Iterable, Mapping
from datetime import UTC, datetime
from itertools import chain
from typing import TypeVar

from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    EvidenceState,
    Gap,
    Missing,
    Node,
    Seen,
    Setting,
    Token,
    first_few,
    join_names,
    plural,
)

NOT_COMPARABLE = "(a secret)"

Settings = dict[str, tuple[Setting, ...]]


def comparable_secrets(settings: Settings, keys: Mapping[str, str]) -> Generator[Gap, None, Settings]:
    """Return the settings of all nodes in a form that can be compared, although they contain secrets.

    A secret is stored as a fingerprint, and ``keys`` names the key of each node's fingerprints. Fingerprints of
    different keys cannot be compared. Then each setting that is secret on any node gets the same placeholder on all
    nodes, and a gap is yielded for each node that has a secret.
    """
    if len(set(keys.values())) < 2:  # noqa: PLR2004 - one key: all can be compared
        return settings
    blanked = _blank_secrets(settings)
    why = Missing(
        EvidenceState.UNREADABLE,
        "its secrets cannot be compared, because the bundles were made without a common operator seed in "
        "symphony.config",
    )
    for node, node_settings in settings.items():
        if any(setting.secret for setting in node_settings):
            yield Gap(node, why)
    return blanked


def _blank_secrets(settings: Settings) -> Settings:
    """Return the settings of all nodes, with one placeholder as the value of each that is secret on any node."""
    secret_paths = {setting.path for setting in chain.from_iterable(settings.values()) if setting.secret}

    def blank(setting: Setting) -> Setting:
        return replace(setting, shown=NOT_COMPARABLE) if setting.path in secret_paths else setting

    return {node: tuple(map(blank, node_settings)) for node, node_settings in settings.items()}


def node_to_copy_from(grouped: list[tuple[str, ...]]) -> str | None:
    """Return the node to copy from, of several groups: the first of the largest, none where two are as large."""
    return None if len(grouped[0]) == len(grouped[1]) else grouped[0][0]


def usual(grouped: list[tuple[str, ...]], shown: dict[str, str]) -> str:
    """Return what most nodes have, in words."""
    model = node_to_copy_from(grouped)
    return shown[model] if model else "the same on all nodes"


T = TypeVar("T")


def listing(names: Iterable[str], most: int = 6) -> str:
    """Join names as a sentence does: ``a, b and c``; of many, the first few and how many more."""
    all_names = list(names)
    return first_few(all_names, most) if len(all_names) > most else join_names(all_names)


def minute_text(seconds: float) -> str:
    """Return ``3 minutes``; a shorter time is ``1 minute``."""
    return plural(max(1, round(seconds / 60)), "minute")


def span_text(seconds: float) -> str:
    """Return a time in its largest whole unit: ``3 days``, ``1 minute``."""
    for size, word in ((86_400, "day"), (3600, "hour"), (60, "minute")):
        if seconds >= size:
            return plural(int(seconds // size), word)
    return plural(max(1, int(seconds)), "second")


def time_text(seconds: float) -> str:
    """Return a time in Unix seconds as `2026-01-31 02:00 UTC`."""
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%d %H:%M} UTC"


def size_setting(size: int) -> str:
    """Return ``256MB``, as nats.config accepts it: without a space, a whole number, and exactly this size."""
    for unit, factor in (("TB", 2**40), ("GB", 2**30), ("MB", 2**20), ("KB", 2**10)):
        if size and size % factor == 0:
            return f"{size // factor}{unit}"
    return str(size)


def verb(count: int, singular: str, plural_form: str) -> str:
    """Choose the verb that agrees with a count."""
    return singular if count == 1 else plural_form


def differing(grouped: list[tuple[str, ...]]) -> tuple[str, ...]:
    """Return the nodes outside the largest group; all of them where no group is the largest."""
    is_tie = len(grouped) > 1 and len(grouped[0]) == len(grouped[1])
    differing_groups = grouped if is_tie else grouped[1:]
    return tuple(sorted(chain.from_iterable(differing_groups)))


def related_nodes(keys_of: dict[str, frozenset[str]]) -> list[tuple[str, ...]]:
    """Group nodes that share any key, directly or through another node. The largest group comes first."""
    keys_by_group: dict[frozenset[str], set[str]] = {}
    for node, node_keys in keys_of.items():
        merged_nodes = {node}
        merged_keys = set(node_keys)
        overlapping_groups = [group for group, group_keys in keys_by_group.items() if group_keys & node_keys]
        for group in overlapping_groups:
            merged_nodes |= group
            merged_keys |= keys_by_group.pop(group)
        keys_by_group[frozenset(merged_nodes)] = merged_keys
    groups = [tuple(sorted(group)) for group in keys_by_group]
    return sorted(groups, key=lambda nodes: (-len(nodes), nodes))


def side_by_side(values: Mapping[str, Seen[T]], shown: Mapping[str, str], expected: str) -> tuple[EvidenceEntry, ...]:
    """Return one line a node: where it was read, what most nodes have, what this one has."""
    return tuple(EvidenceEntry(node, seen.where, expected, shown[node]) for node, seen in sorted(values.items()))


def short_key(key: str) -> str:
    """Shorten a public key to what people compare by eye."""
    return f"{key[:6]}…{key[-4:]}" if len(key) > 16 else key  # noqa: PLR2004 - shorter is readable whole


def token_text(token: Token) -> str:
    """Name a JWT by its subject and its given name."""
    name = f" ({token.name})" if token.name and token.name != token.subject else ""
    return f"{short_key(token.subject)}{name}"


def by_server_name(cluster: Cluster) -> dict[str, Node]:
    """Return the nodes by the name that servers know them by."""
    named = {node.server_name.value: node for node in cluster.nodes if isinstance(node.server_name, Seen)}
    return {node.peer_name: node for node in cluster.nodes} | named


def account_text(cluster: Cluster, key: str) -> str:
    """Name an account for people: its name where one is known, and its key."""
    account = cluster.account(key)
    return f"{account.name} ({short_key(key)})" if account is not None and account.name else short_key(key)


def login(cluster: Cluster, key: str) -> str:
    """Return the precondition of a remedy that a user of an account must apply."""
    return f"Use credentials of account {account_text(cluster, key)}"


def release_order(version: str) -> tuple[list[int], bool, list[int], str]:
    """Return the key that sorts versions. A pre-release comes before its release."""
    release, _, pre_release = version.partition("-")
    return _numbers_in(release), not pre_release, _numbers_in(pre_release), pre_release


def _numbers_in(text: str) -> list[int]:
    return [int(digits) for digits in re.findall(r"[0-9]{1,9}", text)]
