"""Where clients reach a backend of HAProxy: the ``bind`` lines of a frontend, and the conditions of its rules."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from symphony_doctor.formats.proxies.haproxy_sections import HaproxyLine, Section
from symphony_doctor.formats.proxies.listeners import bind_address, host_names, plain_path
from symphony_doctor.model.load_balancer import ProxyListener

FAMILY: Final = re.compile(r"(?:ipv4|ipv6|tcp|tcp4|tcp6)@")
_TERM: Final = re.compile(r"\{ (.*?) \}|(\S+)")
_PATH_FETCHES: Final = frozenset({"path", "path_beg", "path_dir", "url_beg"})
_HOST_FETCH: Final = re.compile(r"(?:req\.)?hdr(?:_dom)?\(host\)(?:,.*)?|ssl_fc_sni|req[._]ssl_sni")
_HANDSHAKE_FETCH: Final = re.compile(r"(?:req\.)?hdr(?:_\w+)?\((?:upgrade|connection)\)")


class _Route(NamedTuple):
    """What a request needs to reach a backend: one of these host names, if any, and this path; ``None`` if unknown."""

    names: tuple[str, ...]
    path: str | None


def listeners_and_path(
    front: Section, backend: str, certificate_base: str, redact: Callable[[str], str]
) -> tuple[tuple[ProxyListener, ...], str | None]:
    """Return the listeners of a frontend, and a URL path that leads from them to a backend.

    The path is ``None`` if none is certain. ``certificate_base`` is the value of ``crt-base``.
    """
    conditions = [line.words[2:] for line in front.lines if line.starts("use_backend", backend)]
    route = _route_to_backend(front, backend, conditions, redact)
    binds = (line for line in front.lines if line.starts("bind") and len(line.words) > 1)
    listeners = []
    for bind in binds:
        for host, port in _addresses(bind.words[1]):
            listener = ProxyListener(
                bind.where,
                host,
                port,
                tls="ssl" in bind.words,
                names=route.names,
                # the names are those of only one rule, so further rules may accept others
                takes_other_names=not route.names or len(conditions) > 1,
                certificate_files=tuple(map(redact, _certificate_files(bind, certificate_base))),
                expects_proxy_protocol="accept-proxy" in bind.words,
            )
            listeners.append(listener)
    return tuple(listeners), route.path


def _route_to_backend(
    front: Section, backend: str, conditions: Sequence[Sequence[str]], redact: Callable[[str], str]
) -> _Route:
    """Return the host names and a path with which a request reaches a backend through a frontend.

    ``conditions`` are those of the ``use_backend`` rules for this backend. The first rule with a certain path is
    preferred. The default backend needs no rule: it is reached with any host name, at the path /.
    """
    routes = [_route(front, condition, redact) for condition in conditions]
    is_default_backend = not conditions or any(line.starts("default_backend", backend) for line in front.lines)
    if is_default_backend:
        return _Route(names=(), path="/")
    return next((route for route in routes if route.path), routes[0])


def _certificate_files(bind: HaproxyLine, certificate_base: str) -> Iterator[str]:
    """Yield the path after each ``crt`` of a ``bind`` line, unless it has a variable."""
    for option, file in pairwise(bind.words):
        if option == "crt" and "$" not in file:
            is_below_base = certificate_base and not file.startswith("/")
            yield f"{certificate_base}/{file}" if is_below_base else file


def _addresses(written: str) -> Iterator[tuple[str, int | None]]:
    for entry in written.split(","):
        host, _, port = FAMILY.sub("", entry).rpartition(":")
        # the last colon is that of the port, also in an IPv6 address without brackets
        address = bind_address(f"[{host.strip('[]') or '*'}]:{port}")
        if address is not None:
            yield address


def _route(front: Section, condition: Sequence[str], redact: Callable[[str], str]) -> _Route:
    """Return the host names and a path with which a WebSocket handshake meets the condition of a ``use_backend``.

    Only the first alternative of the condition counts. The path is ``None`` for ``unless``, and if the condition tests
    anything but a plain path, a plain host name, or the headers of the handshake.

    For example, ``if { hdr(host) nats.example.com } { path_beg /ws }`` gives that host name and the path /ws.
    """
    if condition and condition[0] != "if":
        return _Route(names=(), path=None)
    names: tuple[str, ...] = ()
    path = "/"
    is_certain = True
    for tests in _terms_of_first_alternative(front, condition):
        fetch, *arguments = _first_test(tests)
        if _HANDSHAKE_FETCH.fullmatch(fetch.lower()):
            continue  # every handshake has these headers, so it meets this term
        if _is_plain_path_test(fetch, arguments):
            path = _without_flags(arguments)[0]
        elif _is_plain_host_test(fetch, arguments):
            names = host_names(_tested_hosts(tests), redact)
        else:
            is_certain = False
    return _Route(names, plain_path(path, redact) if is_certain else None)


def _first_test(tests: Sequence[Sequence[str]]) -> Sequence[str]:
    """Return the words of a term's first test, or one empty word if it has none.

    The first word names what HAProxy fetches from the request, such as ``path_beg``. Flags and values follow.
    """
    return tests[0] if tests and tests[0] else [""]


def _is_plain_path_test(fetch: str, arguments: Sequence[str]) -> bool:
    """Tell whether a test compares the path of a request with a value that the test itself spells out."""
    return fetch in _PATH_FETCHES and not _uses_file_or_pattern(arguments) and bool(_without_flags(arguments))


def _is_plain_host_test(fetch: str, arguments: Sequence[str]) -> bool:
    """Tell whether a test compares the host name of a request with values that the test itself spells out."""
    return _HOST_FETCH.fullmatch(fetch.lower()) is not None and not _uses_file_or_pattern(arguments)


def _uses_file_or_pattern(arguments: Sequence[str]) -> bool:
    """Tell whether a test reads its values from a file, or matches a regular expression, a suffix or a substring."""
    return not {"-f", "reg", "end", "sub"}.isdisjoint(arguments)


def _terms_of_first_alternative(front: Section, condition: Sequence[str]) -> Iterator[Sequence[Sequence[str]]]:
    """Yield the tests of each term of a condition, up to its first ``or``. Each test is a list of words.

    A term is either one test in braces, or the name of an ACL, for which the frontend can define several tests.
    """
    first_alternative, *_ = re.split(r" (?:or|\|\|) ", " ".join(condition[1:]))
    for inline_test, acl_name in _TERM.findall(first_alternative):
        yield [inline_test.split()] if inline_test else _acl_tests(front, acl_name)


def _acl_tests(front: Section, name: str) -> Sequence[Sequence[str]]:
    """Return the words of each test of a named ACL. It can have several lines."""
    return [line.words[2:] for line in front.lines if line.starts("acl", name)]


def _without_flags(arguments: Sequence[str]) -> list[str]:
    """Return the values of a test: its arguments without flags such as ``-i``, and without the method after ``-m``."""
    return [word for previous, word in pairwise(("", *arguments)) if not word.startswith("-") and previous != "-m"]


def _tested_hosts(tests: Sequence[Sequence[str]]) -> Iterator[str]:
    """Yield the arguments of tests of the host name, without their ports."""
    for test in tests:
        for argument in test[1:]:
            host, _, _ = argument.partition(":")
            yield host
