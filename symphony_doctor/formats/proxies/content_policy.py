"""The value of a Content-Security-Policy header in the file of a load balancer."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import Final, TypeAlias

from symphony_doctor.model.content_policy import ContentPolicy, PolicyDirective, PolicyKeyword, PolicyScope
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen

HEADER: Final = "content-security-policy"

Policies: TypeAlias = Evidence[tuple[ContentPolicy, ...]]

_VARIABLE: Final = re.compile(r"\$\{?\w+\}?|%\[[^\]]{0,200}\]|\{\{?[^{}]*\}\}?")
"""Variables of nginx and Compose, expressions of HAProxy, placeholders of Caddy and templates of Traefik."""

_SOURCE: Final = re.compile(
    r"(?:[a-z]{1,16}:|(?:[a-z]{1,16}://)?[a-z0-9*.-]{1,253}(?::[0-9*]{1,5})?(?:/[\w./~-]*)?)", re.IGNORECASE
)
_SCOPES: Final = {scope.value: scope for scope in PolicyScope}
_KEYWORDS: Final = {keyword.value: keyword for keyword in PolicyKeyword}


def parse(value: str, where: str, redact: Callable[[str], str]) -> Policies:
    """Return the policies of one header. They are unknown if a variable stands for a whole directive."""
    policies = []
    for policy in _VARIABLE.sub("$", value).split(","):
        directives = [text.split() for text in policy.split(";") if text.strip()]
        if any("$" in name for name, *_ in directives):
            return unknown(where, "a variable")
        relevant = []
        for name, *arguments in directives:
            if name.lower() in _SCOPES:
                relevant.append(_directive(_SCOPES[name.lower()], arguments, redact))
        policies.append(ContentPolicy(where, tuple(relevant)))
    return Seen(tuple(policies), where)


def unknown(where: str, cause: str) -> Missing:
    """Return the reason for a header that depends on something outside the file, such as ``a condition``."""
    return Missing.of(Reason.NOT_IN_PROXY_FILE, where, f"the content security policy depends on {cause}")


def combine_policies(headers: Iterable[Policies], where: str) -> Policies:
    """Return the policies of several headers of one response."""
    policies: list[ContentPolicy] = []
    for header in headers:
        if isinstance(header, Missing):
            return header
        policies += header.value
    return Seen(tuple(policies), where)


def _directive(scope: PolicyScope, words: list[str], redact: Callable[[str], str]) -> PolicyDirective:
    """Sort the arguments of a directive into keywords and sources. A ``$`` in a word stands for a variable."""
    keywords = tuple(_KEYWORDS[word.lower()] for word in words if word.lower() in _KEYWORDS)
    others = [word for word in words if word.lower() not in _KEYWORDS and not word.startswith("'")]
    sources = tuple(word for word in others if _SOURCE.fullmatch(word) and redact(word) == word)
    # browsers ignore all other words
    is_partial = any(word.startswith("$") for word in others)
    has_unknown_hosts = any("$" in word or "." in word for word in {*others} - {*sources})
    return PolicyDirective(scope, keywords, sources, is_partial, has_unknown_hosts)
