"""The key of a bundle's fingerprints: the same on all nodes of a cluster, and known to nobody outside."""

from __future__ import annotations

import hashlib
import secrets
from collections import Counter
from collections.abc import Iterable
from typing import Final

from symphony_doctor.formats.nats import nkey

_KEY: Final = b"doctor-bundle-v1"
_NAME: Final = b"doctor-keyname-1"


def bundle_key(configurations: Iterable[str]) -> bytes:
    """Derive the 32-byte key for fingerprints from the operator's seed in the texts of symphony.config.

    All nodes of a cluster share that seed, so bundles that were made separately have comparable fingerprints, and
    nobody without the seed can test a guess. If the files have different seeds, as after a wizard that ran on each
    node, the most frequent one is used. Without any seed the key is random, and fingerprints are comparable only
    within the bundle.
    """
    seed_counts = Counter(seed for seed in map(_operator_seed, configurations) if seed is not None)
    if not seed_counts:
        return secrets.token_bytes(32)
    most_frequent = min(seed_counts, key=lambda seed: (-seed_counts[seed], nkey.public_of_seed(seed)))
    return hashlib.blake2b(most_frequent.encode(), digest_size=32, person=_KEY).digest()


def key_name(key: bytes) -> str:
    """Return a name that is equal for equal keys, and does not reveal the key."""
    return hashlib.blake2b(key, digest_size=8, person=_NAME).hexdigest()


def _operator_seed(text: str) -> str | None:
    return min(nkey.seeds_of(text, nkey.NkeyKind.OPERATOR), key=nkey.public_of_seed, default=None)
