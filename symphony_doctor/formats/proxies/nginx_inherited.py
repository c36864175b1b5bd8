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
    own = next((each for each in block if each.name == setting), None)
    if own is not None:
        return timeout(setting, " ".join(own.arguments), own.where)
    return _missing_include(block, setting) or outer


def policy_lines(block: Sequence[Directive], outer: tuple[Directive, ...]) -> tuple[Directive, ...]:
    """Return the lines that may set headers in a block. One ``add_header`` replaces all those of outer blocks."""
    own = tuple(each for each in block if each.name in {"add_header", "more_set_headers", "include"})
    modes = [each.arguments for each in block if each.name == "add_header_inherit"]
    replaces = ("off",) in modes or (("merge",) not in modes and any(each.name == "add_header" for each in own))
    return (*(each for each in outer if not replaces or each.name == "more_set_headers"), *own)


def policies(
    lines: Sequence[Directive], expand: Callable[[str], str], where: str, show: Callable[[str], str]
) -> Policies:
    """Return the content security policies that these lines set. ``expand`` replaces the known variables."""
    added = [
        (each.arguments[1], each.where)
        for each in lines
        if each.name == "add_header" and len(each.arguments) > 1 and each.arguments[0].lower() == HEADER
    ]
    replaced = [
        (argument.partition(":")[2], each.where)
        for each in lines
        if each.name == "more_set_headers"
        for argument in each.arguments
        if argument.lower().startswith(f"{HEADER}:")
    ]
    every = (content_policy.parse(expand(value), place, show) for value, place in replaced[-1:] or added)
    found = content_policy.joined(every, where)
    return found if added or replaced else _missing_include(lines, "a content security policy") or found


def _missing_include(block: Sequence[Directive], what: str) -> Missing | None:
    where = next((each.where for each in block if each.name == "include"), None)
    return Missing.of(Reason.NOT_IN_PROXY_FILE, where, f"a missing include may set {what}") if where else None
