"""Which differences between configuration files may be deliberate, and which of these may reach the other nodes."""

from __future__ import annotations

import re
from itertools import takewhile

from symphony_doctor.api import Cluster, Difference, Finding, Remedy, Seen, Setting
from symphony_doctor.internal_api import by_key, node_of

from ..common.wording import Settings
from ..remedies.directions import as_choice, changed_on_purpose, spread

EMPTY = frozenset({"", '""', "null", "[]", "{}"})

_KEY_NAME = re.compile(r"salt|pepper|seed|jwt|key|secret|token|pass|cipher|crypt|signing|operator|identity")
_OF_PROVIDER = frozenset({"oidc", "rbac", "naming"})
"""Groups of symphony.config that are not part of the identity. Their client secrets come from the OIDC provider."""

_OF_ONE_HOST = re.compile(r"storage\..*|resolver\.(?:dir|type)|jetstream(?:\.enabled|\.domain)?|(?:.*\.)?tls(?:\..*)?")
"""Settings that need files on each host, or decide where a node finds its data."""


def with_directions(
    cluster: Cluster, file: str, finding: Finding, difference: Difference, settings: Settings
) -> Finding:
    """Return the finding with both directions if the odd value may be deliberate, else unchanged."""
    if difference.model is None or not difference.path:
        return finding
    usual = sorted(difference.values.keys() - set(difference.odd))
    candidates = [name for name in difference.odd if _is_free_value(cluster, name, difference.path, settings)]
    changed = changed_on_purpose(cluster, file, candidates, usual)
    if not changed:
        return finding
    onward: list[Remedy] = []
    for sources in by_key((difference.values[name][0], name) for name in changed).values():
        if key := _key_to_spread(file, difference, settings[sources[0]], settings[difference.model]):
            targets = [
                name for name, (shown, _) in difference.values.items() if shown != difference.values[sources[0]][0]
            ]
            onward.append(spread(cluster, file, key, sources, targets))
    return as_choice(finding, changed, usual, *onward)


def _is_free_value(cluster: Cluster, name: str, path: tuple[str, ...], settings: Settings) -> bool:
    """Tell whether a node has a value that an operator may choose: it is not missing, empty, a key or the salt."""
    setting = next((setting for setting in settings[name] if setting.path == path), None)
    return setting is not None and setting.shown.strip() not in EMPTY and not is_key(cluster, name, setting)


def is_key(cluster: Cluster, name: str, setting: Setting) -> bool:
    """Tell whether a setting of a node is a seed, a JWT, a password or the salt."""
    config = node_of(cluster, name).symphony_config
    if isinstance(config, Seen):
        places = {seed.where for seed in config.value.seeds} | {token.where for token in config.value.tokens}
        if setting.where in places:
            return True
    if setting.path[0].lower() in _OF_PROVIDER:
        return False
    # a value that may be shown, such as the lifetime of a token, is not a key
    is_named = _KEY_NAME.search(setting.key.lower()) is not None or setting.path[0].lower() == "security"
    return setting.path == ("jetstream", "key") or (setting.secret and is_named)


def _key_to_spread(file: str, difference: Difference, own: tuple[Setting, ...], usual: tuple[Setting, ...]) -> str:
    """Return the key, list or block that the other nodes would get; empty if they must not get it."""
    own_paths, usual_paths = ({setting.path for setting in settings} for settings in (own, usual))
    # a list is copied as a whole
    path = tuple(takewhile(lambda name: not name.isdecimal(), difference.path))
    if added := first_lacking(path, usual_paths):
        path = added
        siblings = (other for other in usual_paths if other[: len(path) - 1] == path[:-1] and len(other) >= len(path))
        if file == "symphony.config" and any(first_lacking(other[: len(path)], own_paths) for other in siblings):
            return ""  # one key is new and one is missing: its name is misspelt
    copied = [setting for setting in own if setting.path[: len(path)] == path]
    if any(_OF_ONE_HOST.fullmatch(setting.key.lower()) for setting in copied):
        return ""
    has_secret = path != difference.path and any(setting.secret for setting in copied)
    return "" if has_secret and path[0].lower() not in _OF_PROVIDER else ".".join(path)


def first_lacking(path: tuple[str, ...], paths: set[tuple[str, ...]]) -> tuple[str, ...]:
    """Return the outermost block or key of a path that a file lacks; empty if it has the key."""
    starts = (path[: length + 1] for length in range(len(path)))
    return next((start for start in starts if all(other[: len(start)] != start for other in paths)), ())
