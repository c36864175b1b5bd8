"""Environment variables for child processes, ssh and docker."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

_SECRET_VARIABLES: Final = frozenset({"NATS_USER", "NATS_PASSWORD", "NATS_TOKEN"})
"""Variables that pass a secret to the doctor. NATS_USER without a password is a token."""


def child_environment(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the environment with the doctor's secrets masked. Other variables stay, because ssh may need them."""
    # masked, not removed: Compose rejects a file if a required variable is unset
    return {name: "masked" if name in _SECRET_VARIABLES and value else value for name, value in environment.items()}
