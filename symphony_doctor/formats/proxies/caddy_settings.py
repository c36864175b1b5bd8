"""The timeouts, wrappers and content security policies of a proxy in a Caddyfile."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from symphony_doctor.formats.proxies import content_policy
from symphony_doctor.formats.proxies.caddy_tree import CaddyLine
from symphony_doctor.formats.proxies.content_policy import HEADER, Policies
from symphony_doctor.formats.proxies.timeouts import Timeouts, combine_timeouts, timeout
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.load_balancer import TimeoutSetting, Wrapper


def timeouts(proxy: CaddyLine, file: str) -> Timeouts:
    """Return the timeouts that end a forwarded connection. Caddy has no default for them."""
    options = list(_options(proxy))
    for option in options:
        if option.name == "import":
            return Missing.of(Reason.NOT_IN_PROXY_FILE, f"{file}:{option.number}", "an import may set a timeout")
    all_timeouts: list[Timeouts] = []
    for setting in (TimeoutSetting.READ_TIMEOUT, TimeoutSetting.STREAM_TIMEOUT):
        lines = [option for option in options if option.name == setting]
        all_timeouts += [timeout(setting, line.first_argument, f"{file}:{line.number}") for line in lines]
    return combine_timeouts(*all_timeouts, where=f"{file}:{proxy.number}")


def wrappers(proxy: CaddyLine, file: str) -> tuple[tuple[Wrapper, str], ...]:
    """Return the protocols that a proxy adds toward its servers. Each option that begins with ``tls`` turns TLS on."""
    places: dict[Wrapper, str] = {}
    for line in (proxy, *_options(proxy)):
        has_addresses = line is proxy or line.name == "to"
        if line.name.startswith("tls") or (has_addresses and any(word.startswith("https://") for word in line.words)):
            places.setdefault(Wrapper.TLS, f"{file}:{line.number}")
        elif line.name == "proxy_protocol":
            places.setdefault(Wrapper.PROXY, f"{file}:{line.number}")
    return tuple(places.items())


def policies(blocks: Sequence[CaddyLine], file: str, redact: Callable[[str], str]) -> Policies:
    """Return the content security policies that Caddy adds to the start page of a proxy.

    ``blocks`` are the nested blocks from its site down to the proxy itself. Their lines apply in that order.
    """
    headers: list[Policies] = []
    for block in blocks:
        for line in block.block or ():
            if line.name == "import" and not headers:
                # the imported file is not known, and may set a policy
                headers.append(content_policy.unknown(f"{file}:{line.number}", "an import"))
            elif line.name in {"header", "header_down"}:
                headers = _after_header_directive(headers, line, file, redact)
    proxy = blocks[-1]
    return content_policy.combine_policies(headers, f"{file}:{proxy.number}")


def _after_header_directive(
    headers: list[Policies], directive: CaddyLine, file: str, redact: Callable[[str], str]
) -> list[Policies]:
    """Return the policy headers of a response after a ``header`` or ``header_down`` directive has changed them.

    ``headers`` are the Content-Security-Policy headers so far. The directive can begin with a matcher, which limits it
    to some requests: a path, `*` for all, or the `@name` of a condition.
    """
    matcher = directive.first_argument if directive.first_argument.startswith(("/", "@", "*")) else ""
    if matcher.startswith("/") and matcher not in {"/", "/*"}:
        return headers  # the directive is for other paths than the start page
    for field in _policy_fields(directive, has_matcher=bool(matcher)):
        where = f"{file}:{field.number}"
        is_search_and_replace = len(field.words[1:]) > 1
        if matcher.startswith("@") or is_search_and_replace:
            # the result depends on the request or on the response, so the file alone does not show it
            headers = [*headers, content_policy.unknown(where, "a condition")]
        else:
            headers = _after_field(headers, field, directive.name, where, redact)
    return headers


def _policy_fields(directive: CaddyLine, *, has_matcher: bool) -> Iterator[CaddyLine]:
    """Yield the fields about the Content-Security-Policy header, on the line of a directive and in its block."""
    inline_words = directive.words[2:] if has_matcher else directive.words[1:]
    for field in (CaddyLine(inline_words, directive.number), *(directive.block or ())):
        header_name = field.name.lstrip("+-?>").removesuffix(":").lower()
        if header_name == HEADER:
            yield field


def _after_field(
    headers: list[Policies], field: CaddyLine, directive_name: str, where: str, redact: Callable[[str], str]
) -> list[Policies]:
    """Return the policy ``headers`` after one field of a ``header`` or ``header_down`` directive has changed them.

    A field with the prefix ``+`` adds a header. One with ``?`` sets a default, which applies only if there is no header
    yet. Any other field replaces the headers.
    """
    if field.name.startswith("?") and headers:
        return headers
    new_headers = [content_policy.parse(value, where, redact) for value in field.words[1:]]
    # Caddy applies `header` before the proxy runs, so a header from `header_down` comes in addition
    is_added = field.name.startswith("+") or directive_name == "header_down"
    return [*headers, *new_headers] if is_added else new_headers


def _options(proxy: CaddyLine) -> Iterator[CaddyLine]:
    for option in proxy.block or ():
        yield option
        if option.name in {"transport", "upstream"}:
            yield from option.block or ()
