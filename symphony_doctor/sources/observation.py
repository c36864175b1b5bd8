"""Observations that sources pass to ``assemble``: evidence with its node or address."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.access import RefusedLogin, UsedAccess
from symphony_doctor.model.accounts import AccountFile
from symphony_doctor.model.backups import Backups
from symphony_doctor.model.certificate import Certificate, PortCertificate
from symphony_doctor.model.client_path import ClientPath
from symphony_doctor.model.configuration import NatsConfig, SymphonyConfig
from symphony_doctor.model.effective import configured_system_account
from symphony_doctor.model.evidence import NOT_ASKED, Evidence, EvidenceState, Missing, Reason, Seen
from symphony_doctor.model.identity import Located, Token
from symphony_doctor.model.instance import Instance
from symphony_doctor.model.jetstream import JetStream, MetaGroup, Store, StreamDirectory, StreamListing
from symphony_doctor.model.kubernetes import Pod
from symphony_doctor.model.load_balancer import LoadBalancer
from symphony_doctor.model.log import Log
from symphony_doctor.model.names import format_address
from symphony_doctor.model.server import (
    CpuThrottling,
    DiskWaits,
    Greeting,
    Health,
    LostClient,
    MemoryUse,
    Ping,
    Route,
    RouteGreeting,
    Server,
)
from symphony_doctor.model.services import ClusterInfo, Extension, Ui
from symphony_doctor.model.stored_copy import StoredCopies

REJECTED: Final = frozenset({Reason.CREDENTIALS_REFUSED, Reason.IDENTITY_REFUSED})

SYSTEM_ANSWERS: Final = ("server", "routes", "jetstream", "meta_group", "health", "lost_clients", "resolver_accounts")
"""The fields of ``ServerAnswers`` and of ``Node`` that the system account is asked for."""

Record: TypeAlias = Callable[[str, str, bytes], None]
"""Receives each raw response: the server id, the endpoint and the bytes."""


class Address(Struct, frozen=True):
    """An address to query, and the directory of the node whose configuration names it.

    ``client`` is set for the UI port of a node without a directory. It is the client address of that node.
    """

    host: str
    port: int
    directory: str | None = None
    client: str | None = None

    @property
    def text(self) -> str:
        """Return ``host:port``."""
        return format_address(self.host, self.port)

    @property
    def who(self) -> str:
        """Return the name in progress reports: the node's directory if known, else the address."""
        return self.directory or self.text


class NodeFiles(Struct, frozen=True):
    """A node's directory. ``given_name`` is the NAME of ``--node NAME=DIR``.

    ``host`` is the name of the node's machine; it is empty for a container or a possible copy. A relative ``logfile``
    is resolved from ``log_base``. A node ``is_presumed`` if only a route names its host (``--ssh``).
    """

    given_name: str | None
    directory: str
    symphony_config: Evidence[SymphonyConfig]
    nats_config: Evidence[NatsConfig]
    account_files: Evidence[tuple[AccountFile, ...]]
    stream_directories: Evidence[tuple[StreamDirectory, ...]]
    log: Evidence[tuple[Log, ...]] = NOT_ASKED
    certificates: tuple[PortCertificate, ...] = ()
    store: Evidence[Store] = NOT_ASKED
    disk_waits: Evidence[DiskWaits] = NOT_ASKED
    cpu_throttling: Evidence[CpuThrottling] = NOT_ASKED
    memory_use: Evidence[MemoryUse] = NOT_ASKED
    pod: Evidence[Pod] = NOT_ASKED
    instance: Evidence[Instance] = NOT_ASKED
    host: str = ""
    log_base: str = ""
    is_presumed: bool = False
    stored_copies: Evidence[StoredCopies] = NOT_ASKED
    config_changed_at: float | None = None
    """as ``NatsConfig.changed_at``, also if the file cannot be parsed"""

    @property
    def server_name(self) -> str | None:
        """The name of the server in nats.config."""
        name = self.nats_config.value.server_name if isinstance(self.nats_config, Seen) else None
        return name.value if name is not None else None

    @property
    def system_account(self) -> str | None:
        """The public key of the system account in nats.config."""
        return configured_system_account(self.nats_config.value) if isinstance(self.nats_config, Seen) else None

    @property
    def has_monitoring_port(self) -> bool:
        """Whether nats.config has an HTTP monitoring port."""
        return isinstance(self.nats_config, Seen) and self.nats_config.value.monitoring is not None


class ServerAnswers(Struct, frozen=True):
    """The responses of one address, or of one server that was found through a route.

    ``address`` is ``host:port`` of the client port, or empty if the server was queried through a route. ``routed_as``
    is then its name in that route. ``directory`` belongs to the node whose nats.config names the address.
    """

    address: str
    directory: str | None = None
    greeting: Evidence[Greeting] = NOT_ASKED
    server: Evidence[Server] = NOT_ASKED
    routes: Evidence[tuple[Route, ...]] = NOT_ASKED
    jetstream: Evidence[JetStream] = NOT_ASKED
    meta_group: Evidence[MetaGroup] = NOT_ASKED
    health: Evidence[Health] = NOT_ASKED
    resolver_accounts: Evidence[frozenset[str]] = NOT_ASKED
    certificates: tuple[PortCertificate, ...] = ()
    routed_as: str = ""
    lost_clients: Evidence[tuple[LostClient, ...]] = NOT_ASKED
    ping: Evidence[Ping] = NOT_ASKED
    is_found: bool = False
    """the address was discovered through a route or a greeting"""

    @property
    def server_name(self) -> str | None:
        """The name of the server that answered."""
        return next((response.value.server_name for response in self._identities if isinstance(response, Seen)), None)

    @property
    def server_id(self) -> str | None:
        """The id of the server that answered."""
        return next((response.value.server_id for response in self._identities if isinstance(response, Seen)), None)

    @property
    def who(self) -> str:
        """Return the name in progress reports, as ``Address.who``."""
        return self.directory or self.address

    @property
    def _identities(self) -> tuple[Evidence[Server], Evidence[Greeting], Evidence[Ping]]:
        return self.server, self.greeting, self.ping

    def with_clients(self, clients: tuple[tuple[str, int], ...] | None) -> ServerAnswers:
        """Return the same answers with the number of clients of each account, if that is known."""
        if clients is None or isinstance(self.server, Missing):
            return self
        return replace(self, server=replace(self.server, value=replace(self.server.value, account_connections=clients)))

    @property
    def is_silent_on_routes(self) -> bool:
        """Tell whether the server was queried through a route and timed out."""
        return (
            bool(self.routed_as) and isinstance(self.server, Missing) and self.server.state is EvidenceState.TIMED_OUT
        )

    @property
    def is_given(self) -> bool:
        """Tell whether the user specified the address, as opposed to a file or a server."""
        return bool(self.address) and self.directory is None and not self.is_found

    @property
    def refusal(self) -> Missing | None:
        """Why a server that greets has rejected a user; ``None`` if it has not."""
        if not isinstance(self.greeting, Seen):
            return None
        for response in (self.server, self.ping):
            if isinstance(response, Missing) and response.reason in REJECTED:
                return response
        return None

    @property
    def is_unanswered(self) -> bool:
        """Tell whether the server is unreachable, or NATS reported no responders for it."""
        return isinstance(self.server, Missing) and self.server.state is EvidenceState.UNREACHABLE


class RouteProbe(Struct, frozen=True):
    """The response of a route's ``host:port`` to a connection from the doctor's machine, or from a node."""

    address: str
    answer: Evidence[RouteGreeting]
    certificate: Evidence[Certificate] = NOT_ASKED


class PortProbe(Struct, frozen=True):
    """The certificate of a WebSocket or UI port. ``directory`` or ``server_id`` identifies the node."""

    found: PortCertificate
    directory: str | None = None
    server_id: str | None = None


class ResolverPack(Struct, frozen=True):
    """All account JWTs that one resolver of the cluster holds (``$SYS.REQ.CLAIMS.PACK``)."""

    tokens: Evidence[tuple[Token, ...]]


class LoadBalancerFile(Struct, frozen=True):
    """One load balancer configuration, before its backends are matched to nodes."""

    balancer: LoadBalancer


class GivenLog(Struct, frozen=True):
    """A file of ``--log [NAME=]FILE``: a digest for each service whose lines are in it."""

    given_name: str | None
    path: str
    logs: Evidence[tuple[Log, ...]]


class UiAnswers(Struct, frozen=True):
    """The responses of a UI port. ``directory`` identifies the node, else its ``client`` address."""

    directory: str
    ui: Evidence[Ui]
    client: str = ""


class ServiceAnswer(Struct, frozen=True):
    """The response of ``cirata.services.cluster.info``."""

    info: Evidence[ClusterInfo]


class ExtensionAnswers(Struct, frozen=True):
    """The responses of the services that the inventory expects."""

    extensions: Evidence[tuple[Extension, ...]]


class WalkedPaths(Struct, frozen=True):
    """The results of connecting as clients do."""

    paths: Evidence[tuple[ClientPath, ...]]


class BackupDirectory(Struct, frozen=True):
    """The contents of the inventory's backup directory."""

    backups: Evidence[Backups]


class GivenCredentials(Struct, frozen=True):
    """The public claims of a credentials file that was given."""

    claims: Located[Token]


Observation: TypeAlias = (
    NodeFiles
    | ServerAnswers
    | RouteProbe
    | PortProbe
    | ResolverPack
    | LoadBalancerFile
    | GivenLog
    | UiAnswers
    | ServiceAnswer
    | ExtensionAnswers
    | GivenCredentials
    | UsedAccess
    | StreamListing
    | WalkedPaths
    | BackupDirectory
    | RefusedLogin
)


class Sample(Struct, frozen=True):
    """The responses of the servers at an earlier time of the same run. ``observed_at`` is in Unix seconds."""

    observed_at: float
    observations: tuple[ServerAnswers, ...]

    @classmethod
    def of(cls, observed_at: float, observations: Iterable[Observation]) -> Sample:
        """Return the responses of the servers among some observations."""
        return cls(observed_at, tuple(answers for answers in observations if isinstance(answers, ServerAnswers)))


class Snapshot(Struct, frozen=True):
    """All observations of a run, and the kinds of access that it used. ``observed_at`` is in Unix seconds.

    ``earlier`` has the servers' responses from a few seconds before, if the run took several samples.
    """

    observed_at: float
    network: bool
    credentials: bool
    files: bool
    observations: tuple[Observation, ...]
    earlier: Sample | None = None


def server_answers_in(observations: Iterable[Observation]) -> list[ServerAnswers]:
    """Return the observations that are the responses of a server."""
    return [observation for observation in observations if isinstance(observation, ServerAnswers)]
