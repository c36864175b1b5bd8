"""Keys of symphony.config that are misspellings of documented ones."""

from __future__ import annotations

from collections.abc import Iterator
from difflib import get_close_matches
from typing import Final

from symphony_doctor.formats.secrets.harmless import SettingGroup
from symphony_doctor.formats.symphony_values import DOCUMENTED
from symphony_doctor.model.configuration import SymphonyConfig

_SIMILAR: Final = 0.75
_DOCUMENTED_SECRETS: Final = {"oidc": ("clientsecret", "uiclientsecret")}


def misspelt_symphony_keys(config: SymphonyConfig) -> Iterator[tuple[str, str]]:
    """Yield the keys that nearly equal a documented one which the file lacks, each with that key."""
    keys = [setting.key.lower().partition(".") for setting in config.settings]
    for block, rule in DOCUMENTED.known.items():
        documented = set(rule.known) if isinstance(rule, SettingGroup) else set()
        documented.update(_DOCUMENTED_SECRETS.get(block, ()))
        present = {key for own_block, _, key in keys if own_block == block}
        for key in sorted(present - documented):
            # the documentation names only some keys, so a longer or shorter one can be valid
            candidates = [absent for absent in documented - present if abs(len(absent) - len(key)) <= 1]
            for meant in get_close_matches(key, candidates, n=1, cutoff=_SIMILAR):
                yield f"{block}.{key}", f"{block}.{meant}"
