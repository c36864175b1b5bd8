"""The idle timeouts and content security policies on the way through a frontend and a backend of HAProxy."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from symphony_doctor.formats.proxies import content_policy
from symphony_doctor.formats.proxies.content_policy import HEADER, Policies
from symphony_doctor.formats.proxies.haproxy_sections import HaproxyLine
from symphony_doctor.formats.proxies.timeouts import Timeouts, combine_timeouts, timeout
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.load_balancer import TimeoutSetting


def timeouts(front: Sequence[HaproxyLine], back: Sequence[HaproxyLine], where: str) -> Timeouts:
    """Return ``timeout tunnel`` of the backend, which replaces the other two. HAProxy has no default for any."""
    rule = next((line for line in (*front, *back) if line.starts("http-request", "set-timeout")), None)
    if rule is not None:
        return Missing.of(Reason.NOT_IN_PROXY_FILE, rule.where, "a rule sets the timeout for each request")
    tunnel = _timeout(back, TimeoutSetting.TUNNEL)
    if isinstance(tunnel, Missing) or tunnel.value:
        return tunnel
    return combine_timeouts(_timeout(front, TimeoutSetting.CLIENT), _timeout(back, TimeoutSetting.SERVER), where=where)


def _timeout(lines: Sequence[HaproxyLine], setting: TimeoutSetting) -> Timeouts:
    last = next((line for line in reversed(lines) if line.starts(*setting.split())), None)
    return timeout(setting, last.word(2), last.where, unit=0.001) if last else Seen((), "")


def policies(lines: Sequence[HaproxyLine], where: str, redact: Callable[[str], str]) -> Policies:
    """Return the content security policies that a response has after all header rules.

    ``lines`` are those of the backend, then of the frontend. A rule with a condition makes the result unknown.
    """
    headers: list[Policies] = []
    for stage in ("http-response", "http-after-response"):
        # a rule on this header is like: http-response set-header Content-Security-Policy VALUE
        rules = (line for line in lines if line.starts(stage) and line.word(2).lower() == HEADER)
        for rule in rules:
            _, action, _, *arguments = rule.words
            match action, arguments:
                case "del-header", []:
                    headers = []
                case "set-header", [value]:
                    headers = [content_policy.parse(value, rule.where, redact)]
                case "add-header", [value]:
                    headers.append(content_policy.parse(value, rule.where, redact))
                # further arguments are a condition, such as "if ..."
                case _:
                    headers.append(content_policy.unknown(rule.where, "a condition"))
    return content_policy.combine_policies(headers, where)
