"""Where clients reach a backend of HAProxy: the ``bind`` lines of a frontend, and the conditions of its rules."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise
from typing import Final

from symphony_doctor.formats.proxies.haproxy_sections import Section
from symphony_doctor.formats.proxies.listeners import bind_address, host_names, plain_path
from symphony_doctor.model.load_balancer import ProxyListener

FAMILY: Final = re.compile(r"(?:ipv4|ipv6|tcp|tcp4|tcp6)@")
_TERM: Final = re.compile(r"\{ (.*?) \}|(\S+)")
_PATHS: Final = frozenset({"path", "path_beg", "path_dir", "url_beg"})
_NAMES: Final = re.compile(r"(?:req\.)?hdr(?:_dom)?\(host\)(?:,.*)?|ssl_fc_sni|req[._]ssl_sni")
_OF_HANDSHAKE: Final = re.compile(r"(?:req\.)?hdr(?:_\w+)?\((?:upgrade|connection)\)")


def entrance(
    front: Section, backend: str, certificate_base: str, show: Callable[[str], str]
) -> tuple[tuple[ProxyListener, ...], str | None]:
    """Return the listeners of a frontend, and a path that leads from them to a backend; ``None`` if none is certain."""
    rules = [line.words[2:] for line in front.lines if line.starts("use_backend", backend)]
    is_default = not rules or any(line.starts("default_backend", backend) for line in front.lines)
    routes = [_route(front, rule, show) for rule in rules]
    names, path = ((), "/") if is_default else next((each for each in routes if each[1]), routes[0])
    listeners = tuple(
        ProxyListener(
            line.where,
            *address,
            tls="ssl" in line.words,
            names=names,
            takes_other_names=not names or len(rules) > 1,
            certificate_files=tuple(
                show(file if file.startswith("/") or not certificate_base else f"{certificate_base}/{file}")
                for option, file in pairwise(line.words)
                if option == "crt" and "$" not in file
            ),
            expects_proxy_protocol="accept-proxy" in line.words,
        )
        for line in front.lines
        if line.starts("bind") and len(line.words) > 1
        for address in _addresses(line.words[1])
    )
    return listeners, path


def _addresses(written: str) -> Iterator[tuple[str, int | None]]:
    for each in written.split(","):
        host, _, port = FAMILY.sub("", each).rpartition(":")
        # the last colon is that of the port, also in an IPv6 address without brackets
        address = bind_address(f"[{host.strip('[]') or '*'}]:{port}")
        if address is not None:
            yield address


def _route(front: Section, condition: Sequence[str], show: Callable[[str], str]) -> tuple[tuple[str, ...], str | None]:
    """Return the host names and a path that meet the first alternative of a condition."""
    if condition and condition[0] != "if":
        return (), None
    names: tuple[str, ...] = ()
    path = "/"
    is_certain = True
    first = re.split(r" (?:or|\|\|) ", " ".join(condition[1:]))[0]
    for inline, name in _TERM.findall(first):
        tests = [inline.split()] if inline else [line.words[2:] for line in front.lines if line.starts("acl", name)]
        fetch, *words = (tests[0] if tests else None) or ("",)
        values = [word for before, word in pairwise(("", *words)) if word[:1] != "-" and before != "-m"]
        if {"-f", "reg", "end", "sub"} & set(words) and not _OF_HANDSHAKE.fullmatch(fetch.lower()):
            is_certain = False
        elif fetch in _PATHS and values:
            path = values[0]
        elif _NAMES.fullmatch(fetch.lower()):
            names = host_names((each.partition(":")[0] for test in tests for each in test[1:]), show)
        elif not _OF_HANDSHAKE.fullmatch(fetch.lower()):
            is_certain = False
    return names, plain_path(path, show) if is_certain else None
