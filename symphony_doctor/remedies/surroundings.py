"""Facts about the doctor's machine and its access that printed commands depend on."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct, field
from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Seen


class NatsCliAccess(Struct, frozen=True):
    """How the doctor reached NATS, as options of the nats command line.

    ``credentials`` are those of the system account, ``accounts`` those of other accounts by public key. With
    ``has_logins``, the servers require a login, so a person must supply credentials for any other account. The title of
    the remedy names that account.
    """

    server: str = ""
    tls: tuple[str, ...] = ()
    credentials: tuple[str, ...] = ()
    accounts: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    has_logins: bool = True
    make_credentials: tuple[str, ...] = ()
    """the command that writes credentials of the system account, if none were given"""
    is_firewalled: bool = False
    """only SSH reaches the ports, which the nats command line cannot use: it must run on a node"""

    def on_node(self) -> NatsCliAccess:
        """Return the access of the nats command line on a node, which has none of this machine's files."""
        make_credentials = ("sudo", *self.make_credentials[:2]) if self.make_credentials else ()
        return NatsCliAccess(self.server, has_logins=self.has_logins, make_credentials=make_credentials)


class Surroundings(Struct, frozen=True):
    """The context of printed commands. The default fits a bundle, of whose surroundings nothing is known."""

    here: str = ""
    """the working directory, which the paths of local nodes can be relative to"""
    services: Mapping[str, str] = field(default_factory=dict)
    """the command that controls each node, by its directory, with ``{action}`` and ``{directory}``"""
    access: NatsCliAccess | None = None
    options: tuple[str, ...] = ()
    """the options with which another command of the doctor reaches the same cluster"""


def with_observed_facts(access: NatsCliAccess, cluster: Cluster) -> NatsCliAccess | None:
    """Return the access for printed commands, corrected by what the diagnosis has observed.

    It gets the address of a server that responds, if it had none. It loses the system credentials if the servers have
    refused them, and needs no login if they require none. Return ``None`` if no address of any server is known.
    """
    responding = [node for node in cluster.nodes if node.client_url and isinstance(node.greeting, Seen)]
    if not responding:
        is_any_address_known = access.server or any(node.client_url for node in cluster.nodes)
        return access if is_any_address_known else None
    if not access.server:
        access = replace(access, server=_preferred_address(responding, access))
    return _with_observed_login(access, cluster, responding)


def _preferred_address(responding: list[Node], access: NatsCliAccess) -> str:
    """Return the address of the first responding node. With TLS, avoid loopback, which certificates do not name."""
    addresses = [node.client_url or "" for node in responding]
    not_on_loopback = [address for address in addresses if not address.startswith("127.0.0.1:")]
    candidates = not_on_loopback if access.tls and not_on_loopback else addresses
    return candidates[0]


def _with_observed_login(access: NatsCliAccess, cluster: Cluster, responding: list[Node]) -> NatsCliAccess:
    """Return the access without credentials that the servers have refused, and without logins if they require none.

    The ``responding`` nodes have greeted the doctor. If still no server has reported on itself, the system
    credentials count as refused.
    """
    has_any_server_reported = any(isinstance(node.server, Seen) for node in cluster.nodes)
    if not has_any_server_reported:
        access = replace(access, credentials=())
    needs_login = any(node.greeting.get().auth_required for node in responding)
    return replace(access, has_logins=access.has_logins and needs_login)
