"""Cryptographic identity: what a JWT says, without what is secret."""

from __future__ import annotations

from typing import Generic, TypeVar

from msgspec import Struct

T_co = TypeVar("T_co", covariant=True)


class Located(Struct, Generic[T_co], frozen=True):
    """A value and the place it stands at, as ``FILE:LINE:COLUMN``."""

    value: T_co
    where: str


class Tier(Struct, frozen=True):
    """What an account may use for streams with so many replicas; -1 is no limit, and so are 0 streams and consumers."""

    replicas: int
    max_memory: int
    max_file: int
    max_streams: int
    max_consumers: int
    max_stream_memory: int = 0
    max_stream_file: int = 0
    """the largest ``max_bytes`` of one stream; no limit unless it is positive"""
    max_bytes_required: bool = False


class Token(Struct, frozen=True):
    """The public claims of an operator, account or user JWT.

    Times are Unix seconds, ``None`` where the claim is not set. ``digest`` is the SHA-256 of the
    text: two tokens with one digest are the same file. ``grants_jetstream`` is ``None`` for all but
    account JWTs. ``signature_valid`` is the check of the text against ``issuer``, not of the chain.
    ``max_memory`` and ``max_file`` are the bytes that an account may store, each replica counted: -1 is no limit, or
    one by tiers. ``tiers`` are the limits of JetStream by the number of replicas: one with 0 replicas is for all
    streams. ``max_connections`` are the clients on all servers together, -1 without a limit. ``account`` is that of a
    user. ``revocations`` are the users, or ``*``, whose JWTs an account has revoked if they were issued until a time.
    ``exports`` are the kinds of what an account exports, service and stream. ``imports`` are the accounts that it
    imports from, each with a kind. Both are ``None`` where they are not known, as in older bundles.
    """

    kind: str
    subject: str
    issuer: str
    name: str
    issued_at: int | None
    expires_at: int | None
    not_before: int | None
    token_id: str
    signing_keys: tuple[str, ...]
    strict_signing: bool
    system_account: str | None
    grants_jetstream: bool | None
    signature_valid: bool
    digest: str
    max_memory: int = -1
    max_file: int = -1
    max_connections: int = -1
    tiers: tuple[Tier, ...] = ()
    account: str | None = None
    revocations: tuple[tuple[str, int], ...] = ()
    exports: tuple[str, ...] | None = None
    imports: tuple[tuple[str, str], ...] | None = None
    scoped_keys: tuple[str, ...] = ()
    """those of the ``signing_keys`` that dictate the permissions of their users"""
    key_salt: str = ""
    """the salt of the signing key that ``symphony-doctor credentials`` has added to an account"""

    def has_revoked(self, user: Token) -> bool:
        """Tell whether the account has revoked the JWT of one of its users."""
        return any(
            subject in {user.subject, "*"} and (user.issued_at or 0) <= until for subject, until in self.revocations
        )


class Flaw(Struct, frozen=True):
    """Why something that should be a JWT is none: a short reason and what was found instead."""

    reason: str
    detail: str


class SeedReference(Struct, frozen=True):
    """A seed that a configuration holds, named by the public key that belongs to it."""

    kind: str
    public_key: str
    where: str


class OperatorIdentity(Struct, frozen=True):
    """The trust root of a node: the operator keys its server trusts."""

    keys: tuple[str, ...]
    tokens: tuple[Token, ...]


class Preloaded(Struct, frozen=True):
    """One entry of ``resolver_preload``."""

    account: str
    token: Token | Flaw
    where: str
