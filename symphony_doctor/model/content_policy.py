"""A Content-Security-Policy header, as far as it decides on scripts and connections."""

from __future__ import annotations

from enum import StrEnum

from msgspec import Struct


class PolicyScope(StrEnum):
    """The name of a directive of a content security policy."""

    DEFAULT = "default-src"
    SCRIPT = "script-src"
    SCRIPT_ELEMENT = "script-src-elem"
    CONNECT = "connect-src"


class PolicyKeyword(StrEnum):
    """A source of a content security policy that names no host."""

    SELF = "'self'"
    EVAL = "'unsafe-eval'"
    STRICT_DYNAMIC = "'strict-dynamic'"
    BLOB = "blob:"


class PolicyDirective(Struct, frozen=True):
    """One directive of a content security policy.

    ``sources`` are its schemes and hosts, such as ``wss:`` or ``https://*.example.com``. With ``is_partial``, it has
    a variable that may stand for any source. With ``has_unknown_hosts``, it has an address that is masked or contains a
    variable. Nonces and hashes are not kept.
    """

    scope: PolicyScope
    keywords: tuple[PolicyKeyword, ...]
    sources: tuple[str, ...]
    is_partial: bool = False
    has_unknown_hosts: bool = False


class ContentPolicy(Struct, frozen=True):
    """A content security policy that a load balancer adds to responses. A browser enforces each policy of a page."""

    where: str
    directives: tuple[PolicyDirective, ...]

    def directive(self, *scopes: PolicyScope) -> PolicyDirective | None:
        """Return the first of these directives that is set, else ``default-src``; ``None`` if nothing restricts."""
        for scope in (*scopes, PolicyScope.DEFAULT):
            for directive in self.directives:
                if directive.scope is scope:
                    return directive
        return None
