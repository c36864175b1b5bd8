"""Settings of nginx that a block inherits unless it has its own: the idle timeout, and the headers of responses."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from symphony_doctor.formats.proxies import content_policy
from symphony_doctor.formats.proxies.content_policy import HEADER, Policies
from symphony_doctor.formats.proxies.nginx_tree import Directive
from symphony_doctor.formats.proxies.timeouts import Timeouts, timeout
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.load_balancer import ProxyTimeout, TimeoutSetting

_DEFAULTS: Final = {TimeoutSetting.PROXY_READ_TIMEOUT: 60.0, TimeoutSetting.PROXY_TIMEOUT: 600.0}


def default_timeout(setting: TimeoutSetting, where: str) -> Timeouts:
    """Return the timeout of the ``proxy_pass`` at ``where`` if no block sets one."""
    return Seen((ProxyTimeout(setting, _DEFAULTS[setting], where, is_default=True),), where)


def timeouts_within(block: Sequence[Directive], setting: TimeoutSetting, outer: Timeouts | None) -> Timeouts | None:
    """Return the idle timeout in a block; ``None`` if neither it nor an outer block sets one."""
    line = next((directive for directive in block if directive.name == setting), None)
    if line is not None:
        return timeout(setting, " ".join(line.arguments), line.where)
    return _missing_include(block, setting) or outer


def policy_lines(block: Sequence[Directive], outer: tuple[Directive, ...]) -> tuple[Directive, ...]:
    """Return the lines that may set headers in a block. One ``add_header`` replaces all those of outer blocks."""
    lines = tuple(line for line in block if line.name in {"add_header", "more_set_headers", "include"})
    inherit_modes = [line.arguments for line in block if line.name == "add_header_inherit"]
    has_add_header = any(line.name == "add_header" for line in lines)
    replaces_outer = ("off",) in inherit_modes or (has_add_header and ("merge",) not in inherit_modes)
    inherited = [line for line in outer if not replaces_outer or line.name == "more_set_headers"]
    return (*inherited, *lines)


def policies(
    lines: Sequence[Directive], expand: Callable[[str], str], where: str, redact: Callable[[str], str]
) -> Policies:
    """Return the content security policies that these lines set. ``expand`` replaces the known variables.

    Each ``add_header`` adds a policy, but the last ``more_set_headers`` replaces all others. If no line sets a policy,
    a missing include makes the result unknown.
    """
    headers = _policy_of_more_set_headers(lines) or _policies_of_add_header(lines)
    if not headers:
        return _missing_include(lines, "a content security policy") or Seen((), where)
    parsed = (content_policy.parse(expand(value), place, redact) for value, place in headers)
    return content_policy.combine_policies(parsed, where)


def _policies_of_add_header(lines: Sequence[Directive]) -> list[tuple[str, str]]:
    """Return the value and the place of each line ``add_header Content-Security-Policy VALUE``."""
    return [
        (line.arguments[1], line.where)
        for line in lines
        if line.name == "add_header" and len(line.arguments) > 1 and line.arguments[0].lower() == HEADER
    ]


def _policy_of_more_set_headers(lines: Sequence[Directive]) -> list[tuple[str, str]]:
    """Return the value and the place of the last ``more_set_headers "Content-Security-Policy: VALUE"``, if any."""
    last_policy: list[tuple[str, str]] = []
    for line in lines:
        if line.name != "more_set_headers":
            continue
        for argument in line.arguments:
            name, colon, value = argument.partition(":")
            if colon and name.lower() == HEADER:
                last_policy = [(value, line.where)]
    return last_policy


def _missing_include(block: Sequence[Directive], what: str) -> Missing | None:
    where = next((directive.where for directive in block if directive.name == "include"), None)
    return Missing.of(Reason.NOT_IN_PROXY_FILE, where, f"a missing include may set {what}") if where else None
