"""Accounts: the JWT files of a resolver, and the newest claims of each account in the cluster."""

from __future__ import annotations

from msgspec import Struct

from symphony_doctor.model.identity import Flaw, Token


class AccountFile(Struct, frozen=True):
    """``<account public key>.jwt`` in a node's resolver directory. ``size`` in bytes.

    If the file was listed but not read, ``token`` is a ``Flaw`` whose reason is the ``EvidenceState`` of the evidence.
    ``Seen.lacking`` has the cause.
    """

    name: str
    size: int
    token: Token | Flaw

    @property
    def account(self) -> str:
        """Return the account's public key, by the file's name."""
        key = self.name.removesuffix(".jwt")
        # reuse the token's string to save memory: each node can have tens of thousands of files
        return self.token.subject if isinstance(self.token, Token) and self.token.subject == key else key

    @property
    def is_unread(self) -> bool:
        """Tell whether the file exists but was not read, so that no check may report its JWT as invalid."""
        return isinstance(self.token, Flaw) and self.token.is_unread

    def path(self, directory: str) -> str:
        """Return the path of the file in a resolver's directory, for use in evidence."""
        return f"{directory}/{self.name}"


class Account(Struct, frozen=True):
    """An account of the cluster with its newest valid claims, whichever node or server has them.

    ``source`` is the origin of the claims: a resolver's directory that contains ``file``, or a request.
    """

    key: str
    name: str
    token: Token
    source: str
    file: str = ""

    @property
    def where(self) -> str:
        """Return the file or the request that the claims come from."""
        return f"{self.source}/{self.file}" if self.file else self.source
