"""The timeouts, wrappers and content security policies of a proxy in a Caddyfile."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from symphony_doctor.formats.proxies import content_policy
from symphony_doctor.formats.proxies.caddy_tree import Line
from symphony_doctor.formats.proxies.content_policy import HEADER, Policies
from symphony_doctor.formats.proxies.timeouts import Timeouts, timeout, together
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.load_balancer import TimeoutSetting, Wrapper


def timeouts(proxy: Line, path: str) -> Timeouts:
    """Return the timeouts that end a forwarded connection. Caddy has no default for them."""
    options = list(_options(proxy))
    for each in options:
        if each.name == "import":
            return Missing.of(Reason.NOT_IN_PROXY_FILE, f"{path}:{each.number}", "an import may set a timeout")
    found = (
        timeout(setting, "".join(each.words[1:2]), f"{path}:{each.number}")
        for setting in (TimeoutSetting.READ_TIMEOUT, TimeoutSetting.STREAM_TIMEOUT)
        for each in options
        if each.name == setting
    )
    return together(*found, where=f"{path}:{proxy.number}")


def wrappers(proxy: Line, path: str) -> tuple[tuple[Wrapper, str], ...]:
    """Return the protocols that a proxy adds toward its servers. Each option that begins with ``tls`` turns TLS on."""
    found: dict[Wrapper, str] = {}
    for each in (proxy, *_options(proxy)):
        has_addresses = each is proxy or each.name == "to"
        if each.name.startswith("tls") or (has_addresses and any(word.startswith("https://") for word in each.words)):
            found.setdefault(Wrapper.TLS, f"{path}:{each.number}")
        elif each.name == "proxy_protocol":
            found.setdefault(Wrapper.PROXY, f"{path}:{each.number}")
    return tuple(found.items())


def policies(blocks: Sequence[Line], path: str, show: Callable[[str], str]) -> Policies:
    """Return the policies of the responses of a proxy. ``blocks`` lead from its site to the proxy itself."""
    found: list[Policies] = []
    for line in (each for block in blocks for each in block.block or ()):
        if line.name == "import" and not found:
            found.append(content_policy.unknown(f"{path}:{line.number}", "an import"))
        if line.name not in {"header", "header_down"}:
            continue
        matcher = line.words[1] if line.words[1:] and line.words[1].startswith(("/", "@", "*")) else ""
        for field in (Line(line.words[2 if matcher else 1 :], line.number), *(line.block or ())):
            where = f"{path}:{field.number}"
            if field.name.lstrip("+-?>").removesuffix(":").lower() != HEADER:
                continue
            if matcher.startswith("/") and matcher not in {"/", "/*"}:
                continue  # for other paths than the start page
            if matcher.startswith("@") or field.words[2:]:
                found.append(content_policy.unknown(where, "a condition"))
            elif not (field.name.startswith("?") and found):
                # `header` writes before the proxy does, so `header_down` adds a second header
                kept = found if field.name.startswith("+") or line.name == "header_down" else []
                found = [*kept, *(content_policy.parse(value, where, show) for value in field.words[1:])]
    return content_policy.joined(found, f"{path}:{blocks[-1].number}")


def _options(proxy: Line) -> Iterator[Line]:
    for each in proxy.block or ():
        yield each
        if each.name in {"transport", "upstream"}:
            yield from each.block or ()
