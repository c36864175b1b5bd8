"""Keeps the doctor, in tests, from resolving names and from connecting to what no test has started.

Fixtures contain names such as symphony.example.com, and default ports. The doctor gets the error of a machine without a
network, and no packet is sent. In a network namespace that a test has made, everything is allowed.

Nothing is imported before it is needed: tests assert which modules the doctor loads.
"""

# ruff: noqa: PTH115, PTH123 - pathlib would be one more module
import os
import sys

VARIABLE = "SYMPHONY_DOCTOR_TESTS_NETWORK"
"""Names the network namespace in which the tests were started."""

DEFAULT_PORTS = frozenset({80, 443, 4222, 6222, 8080, 8222, 9222})
"""Ports of loopback that no test listens on. On a developer's machine, a real Symphony may."""

_RESOLVING = frozenset({"socket.getaddrinfo", "socket.gethostbyname"})


def install() -> None:
    """Guard this process."""
    shared = os.environ.setdefault(VARIABLE, _namespace())

    def guard(event: str, arguments: tuple) -> None:
        if event != "socket.connect" and event not in _RESOLVING:
            return
        # pip and other tools are not the subject
        if "symphony_doctor" in sys.modules and _namespace() == shared:
            if event in _RESOLVING:
                _check_name(arguments[0])
            elif isinstance(arguments[1], tuple) and isinstance(arguments[1][0], str):
                _check_address(*arguments[1][:2])

    sys.addaudithook(guard)


def _namespace() -> str:
    try:
        return os.readlink("/proc/thread-self/ns/net")
    except OSError:
        return ""


def _lines(path: str) -> list[list[str]]:
    try:
        with open(path, encoding="ascii", errors="replace") as file:
            return [words for line in file if (words := line.partition("#")[0].split())]
    except OSError:
        return []


def _parse(host: str) -> object:
    import ipaddress

    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None


def _check_name(host: str | bytes | None) -> None:
    import socket

    name = (host.decode() if isinstance(host, bytes) else host or "localhost").lower()
    known = {"localhost", *(each.lower() for words in _lines("/etc/hosts") for each in words[1:])}
    if name not in known and _parse(name) is None:
        raise socket.gaierror(socket.EAI_NONAME, "tests resolve no names")


def _check_address(host: str, port: int) -> None:
    import errno

    address = _parse(host)
    if address is None or address.is_loopback or address.is_unspecified:
        if port in DEFAULT_PORTS:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "no test listens on a default port")
    elif not (address.version == 4 and _is_on_bridge(address.packed)):
        raise OSError(errno.ENETUNREACH, "tests do not leave the machine")


def _is_on_bridge(packed: bytes) -> bool:
    """Tell whether an address is in the network of a bridge, such as one that a test has made for containers."""
    routes = [(words[0], int(words[1], 16), int(words[7], 16)) for words in _lines("/proc/thread-self/net/route")[1:]]
    outward = {interface for interface, _, mask in routes if not mask}
    number = int.from_bytes(packed, sys.byteorder)
    return any(interface not in outward and number & mask == network for interface, network, mask in routes)
