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
_SCOPES: Final = {each.value: each for each in PolicyScope}
_KEYWORDS: Final = {each.value: each for each in PolicyKeyword}


def parse(value: str, where: str, show: Callable[[str], str]) -> Policies:
    """Return the policies of one header. They are unknown if a variable stands for a whole directive."""
    policies = []
    for policy in _VARIABLE.sub("$", value).split(","):
        directives = [words for each in policy.split(";") if (words := each.split())]
        if any("$" in name for name, *_ in directives):
            return unknown(where, "a variable")
        read = (_directive(_SCOPES[name.lower()], rest, show) for name, *rest in directives if name.lower() in _SCOPES)
        policies.append(ContentPolicy(where, tuple(read)))
    return Seen(tuple(policies), where)


def unknown(where: str, cause: str) -> Missing:
    """Return the reason for a header that depends on something outside the file, such as ``a condition``."""
    return Missing.of(Reason.NOT_IN_PROXY_FILE, where, f"the content security policy depends on {cause}")


def joined(every: Iterable[Policies], where: str) -> Policies:
    """Return the policies of several headers of one response."""
    found: list[ContentPolicy] = []
    for each in every:
        if isinstance(each, Missing):
            return each
        found += each.value
    return Seen(tuple(found), where)


def _directive(scope: PolicyScope, words: list[str], show: Callable[[str], str]) -> PolicyDirective:
    keywords = tuple(_KEYWORDS[word.lower()] for word in words if word.lower() in _KEYWORDS)
    others = [word for word in words if word.lower() not in _KEYWORDS and not word.startswith("'")]
    sources = tuple(word for word in others if _SOURCE.fullmatch(word) and show(word) == word)
    # browsers ignore all other words
    is_partial = any(word.startswith("$") for word in others)
    has_unknown_hosts = any("$" in word or "." in word for word in {*others} - {*sources})
    return PolicyDirective(scope, keywords, sources, is_partial, has_unknown_hosts)
