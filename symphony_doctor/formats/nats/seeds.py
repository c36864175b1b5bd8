"""Users that are made from the seeds in symphony.config. A seed is found by its public key, under whatever name.

``credentials`` and ``--lasting-keys`` add a signing key to an account. Its seed is derived from an operator's seed
and a salt, which a tag in the account's JWT holds. So every node can sign with it, and no new secret has to be stored.
"""

from __future__ import annotations

import hmac
import secrets
from collections.abc import Iterable, Iterator

from msgspec import Struct

from symphony_doctor.formats import json_places
from symphony_doctor.formats.nats import jwt_make, nkey
from symphony_doctor.formats.position import FormatError
from symphony_doctor.model.identity import Token

USER_NAME = "symphony-doctor"


class MadeUser(Struct, frozen=True):
    """A user of an account, with its JWT and its seed. Both are secret."""

    account: str
    jwt: str
    seed: str

    def __repr__(self) -> str:
        """Show no key."""
        return "MadeUser()"


def seeds_in(content: bytes, kind: nkey.NkeyKind) -> dict[str, str]:
    """Return the seeds of one kind in a symphony.config, by their public keys."""
    try:
        text, _ = json_places.text_of(content, "")
        leaves = json_places.leaves(text, "")
    except FormatError:
        return {}
    seeds: list[str] = []
    for leaf in leaves:
        if isinstance(leaf.value, str):
            seeds += nkey.seeds_of(leaf.value, kind)
    return {nkey.public_of_seed(seed): seed for seed in seeds}


def derived_seed(operator_seed: str, account: str, salt: str) -> str:
    """Return the seed of the signing key that the doctor adds to an account."""
    raw = hmac.digest(operator_seed.encode(), f"symphony-doctor signing key {account} {salt}".encode(), "sha256")
    return nkey.encode_seed(nkey.NkeyKind.ACCOUNT, raw)


def signer_in(content: bytes, account: Token, keys: frozenset[str]) -> str | None:
    """Return the seed of one of an account's ``keys`` from a symphony.config; ``None`` if it has none.

    A signing key is preferred to the account's own key.
    """
    seeds = {public: seed for public, seed in _candidates(content, account) if public in keys}
    for public, seed in seeds.items():
        if public != account.subject:
            return seed
    return seeds.get(account.subject)


def _candidates(content: bytes, account: Token) -> Iterator[tuple[str, str]]:
    """Yield public key and seed of each account key in a symphony.config, and of those derived for the account."""
    yield from seeds_in(content, nkey.NkeyKind.ACCOUNT).items()
    if account.key_salt:
        for operator in seeds_in(content, nkey.NkeyKind.OPERATOR).values():
            seed = derived_seed(operator, account.subject, account.key_salt)
            yield nkey.public_of_seed(seed), seed


def new_inbox() -> str:
    """Return a prefix for the replies to one user."""
    return f"_INBOX.{secrets.token_hex(8)}"


def make_user(
    account: str, signer: str, publish: Iterable[str], subscribe: Iterable[str], now: float, lifetime: float | None
) -> MadeUser:
    """Make a user of an account that may publish and subscribe to the given subjects.

    ``signer`` is the seed of the account or of one of its signing keys. The user expires ``lifetime`` seconds after
    ``now``, or never if that is ``None``.
    """
    seed = nkey.create_seed(nkey.NkeyKind.USER)
    is_signing_key = nkey.public_of_seed(signer) != account
    expires_at = None if lifetime is None else int(now + lifetime)
    claims = jwt_make.user_claims(
        nkey.public_of_seed(seed),
        USER_NAME,
        issuer_account=account if is_signing_key else None,
        publish=publish,
        subscribe=subscribe,
        expires_at=expires_at,
    )
    return MadeUser(account, jwt_make.encode(claims, signer, issued_at=int(now)), seed)
