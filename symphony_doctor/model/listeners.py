"""Host names and ports at which clients reach a node."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from symphony_doctor.model.evidence import Evidence

DEFAULT_UI_PORT = 8080
FIRST_FREE_PORT: Final = 1024
"""Only a privileged process can listen on a lower port."""
ALL_INTERFACES = frozenset({"", "0.0.0.0", "::"})  # noqa: S104 - compared, not bound
LOOPBACK_HOSTS: Final = frozenset({"localhost", "127.0.0.1", "::1"})
"""The usual names of the local machine."""


class Listeners(Struct, frozen=True):
    """The known host names and addresses of a node, in lower case, and the port of each service.

    ``labels`` are the server name and the node name; a host name of the node may begin with either. A port is absent if
    the node is configured without that listener.
    """

    hosts: tuple[str, ...]
    labels: tuple[str, ...]
    ui: Evidence[int]
    websocket: Evidence[int]
    client: Evidence[int]
