"""A directory on another host, as ``ssh://[USER@]HOST[:PORT][/DIR]`` or the URL of a container names it."""

from __future__ import annotations

import posixpath
import re
from pathlib import Path
from typing import ClassVar, Final, TypeAlias

from msgspec import Struct

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.command import shell_line
from symphony_doctor.sources.remote.container_host import ContainerHost, is_container

SCHEME: Final = "ssh://"

NO_DIRECTORY: Final = Path("/")
"""The directory of a URL that names only a host. The doctor then searches that host for its nodes."""

# a host or user must not start with a dash (an option of ssh), or contain syntax of a shell or of ssh_config
_HOST: Final = lazy_pattern(r"[A-Za-z0-9_][A-Za-z0-9._-]*|\[[0-9A-Fa-f:.]+(?:%[A-Za-z0-9._-]+)?\]")
_USER: Final = lazy_pattern(r"[A-Za-z0-9_.][A-Za-z0-9._+@\\-]*\$?")
_MAX_PORT: Final = 65535


class SshUrlError(ValueError):
    """The URL does not name a directory on a host. The message has the expected form, and never a password."""


class SshHost(Struct, frozen=True):
    """An SSH destination. Unset values come from the user's ssh_config. With ``sudo``, files are read as root."""

    host: str
    user: str | None = None
    port: int | None = None
    sudo: bool = False
    jump: str | None = None
    """the ``address`` of the host through which it is reached"""
    is_unasked: bool = False
    """the user has not asked for SSH, so the host needs a known key, and gets no password and no second attempt"""

    program: ClassVar[str] = "ssh"

    @property
    def destination(self) -> str:
        """Return ``[USER@]HOST``, the argument for ssh."""
        return f"{self.user}@{self.host}" if self.user else self.host

    @property
    def address(self) -> str:
        """Return ``[USER@]HOST[:PORT]``."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        user = f"{self.user}@" if self.user else ""
        port = f":{self.port}" if self.port else ""
        return f"{user}{host}{port}"

    @property
    def url(self) -> str:
        """Return the ``ssh://`` URL, without a directory."""
        return f"{SCHEME}{self.address}"

    @property
    def options(self) -> tuple[str, ...]:
        """Return the options of ssh for its port and its jump host."""
        port = ("-p", str(self.port)) if self.port else ()
        jump = ("-J", self.jump) if self.jump else ()
        return (*port, *jump)

    @property
    def command(self) -> str:
        """Return the command by which people connect to it."""
        return shell_line("ssh", *self.options, self.destination)


RemoteHost: TypeAlias = SshHost | ContainerHost
"""A host or container with a shell that can read and change the files of a node."""


def is_remote(text: str) -> bool:
    """Tell whether this is the URL of a directory on another host, and not a path."""
    return text.startswith(SCHEME) or is_container(text)


def is_host_name(text: str) -> bool:
    """Tell whether a name from a file or a server is safe as the destination of ssh."""
    return _HOST.fullmatch(f"[{text}]" if ":" in text else text) is not None


def is_user_name(text: str) -> bool:
    """Tell whether a user name is safe in the destination of ssh."""
    return _USER.fullmatch(text) is not None


def split_location(location: str) -> tuple[str, str]:
    """Split a location into the URL of its host, which is empty for this machine, and the path on that host."""
    if not is_remote(location):
        return "", location
    scheme, _, place = location.partition("://")
    # a pod is named by its namespace and its name
    *host, path = place.split("/", 2 if scheme == "k8s" else 1)
    return f"{scheme}://{'/'.join(host)}", f"/{path}"


def parse(text: str, *, sudo: bool = False) -> tuple[SshHost, Path]:
    """Parse ``ssh://[USER@]HOST[:PORT][/DIR]`` into the host and the directory.

    Without a directory in the URL, the directory is ``/``, which means that the doctor searches the host for its
    nodes. Raises ``SshUrlError`` for an invalid host, user or port, and for a directory with control characters.
    """
    from urllib.parse import unquote  # noqa: PLC0415 - only where there is a URL

    place, _, directory = text.removeprefix(SCHEME).partition("/")
    host = _parse_host(place, sudo=sudo)
    path = posixpath.normpath(f"/{unquote(directory).lstrip('/')}")
    has_control_character = any(ord(character) < ord(" ") for character in path)
    if has_control_character:
        raise SshUrlError(f"{text!r} has a control character in its directory")
    return host, Path(path)


def _parse_host(place: str, *, sudo: bool) -> SshHost:
    """Parse ``[USER@]HOST[:PORT]``. Raises ``SshUrlError`` for a password, and for an invalid host, user or port."""
    login, _, address = place.rpartition("@")
    user, colon, _ = login.partition(":")
    if colon:
        raise SshUrlError("the URL contains a password, which ssh does not accept. Use a key or an agent")
    # an IPv6 host is in brackets
    host_and_port = re.fullmatch(r"(\[[^\]]*\]|[^:]*)(?::(.*))?", address)
    host, port = host_and_port.groups() if host_and_port else (address, None)
    if not _HOST.fullmatch(host):
        raise SshUrlError(f"{host!r} is not a valid host name. Expected ssh://[USER@]HOST[:PORT][/DIR]")
    if login and not _USER.fullmatch(user):
        raise SshUrlError(f"{user!r} is not a valid user name. Expected ssh://[USER@]HOST[:PORT][/DIR]")
    if port is not None and not _is_port(port):
        raise SshUrlError(f"{port!r} is not a valid port. Expected 1 to {_MAX_PORT}")
    return SshHost(host.strip("[]"), user or None, int(port) if port else None, sudo)


def _is_port(text: str) -> bool:
    return text.isascii() and text.isdigit() and 0 < int(text[:6]) <= _MAX_PORT
