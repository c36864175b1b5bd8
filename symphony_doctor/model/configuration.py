"""Configuration files of a node, as values with their places; secrets stand as fingerprints."""

from __future__ import annotations

import re

from msgspec import Struct

from symphony_doctor.model.certificate import CertificateFile, ClientTls, RouteTrust
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.identity import Flaw, Located, Preloaded, SeedReference, Token


class Setting(Struct, frozen=True):
    """One leaf of a configuration: its path of keys, its value for display and comparison, its place.

    ``shown`` is the value in one canonical spelling; of a secret it is the fingerprint alone.
    """

    path: tuple[str, ...]
    shown: str
    where: str
    secret: bool = False

    @property
    def key(self) -> str:
        """Return the path as it is written in messages: ``network.uiport``."""
        return ".".join(self.path)


class SymphonyConfig(Struct, frozen=True):
    """symphony.config: every setting, and the identities found in it by value."""

    path: str
    settings: tuple[Setting, ...]
    tokens: tuple[Located[Token], ...]
    seeds: tuple[SeedReference, ...]
    ui_port: int | None
    fingerprints: str = ""
    """names the key that the secrets' fingerprints were made with: only those of one key can be compared"""

    @property
    def has_identity(self) -> bool:
        """Tell whether an operator or account identity stands in the file."""
        return bool(self.tokens or self.seeds)


class UnknownSetting(Struct, frozen=True):
    """A setting whose value cannot be resolved: ``source`` is the variable, or the file that could not be included.

    Of such a file ``path`` is the block that includes it, () at the top level: every key there is unknown but those in
    ``known``, which are set after it.
    """

    path: tuple[str, ...]
    source: str
    where: str
    known: tuple[str, ...] = ()

    @property
    def is_block(self) -> bool:
        """Tell whether this is all that an included file may set."""
        return self.source.startswith("include ")

    def concerns(self, path: tuple[str, ...]) -> bool:
        """Tell whether the setting at a path, or one below it, is unknown by this."""
        shared = min(len(self.path), len(path))
        if self.path[:shared] != path[:shared]:
            return False
        return len(path) <= len(self.path) or path[len(self.path)] not in self.known


class Listen(Struct, frozen=True):
    """A listening address as configured: ``host`` is ``None`` where all interfaces are meant."""

    host: str | None
    port: int
    where: str


class MonitoringListen(Struct, frozen=True):
    """The HTTP monitoring port. ``host`` is ``None`` where all interfaces are meant."""

    host: str | None
    port: int
    has_tls: bool
    base_path: str


class RouteAddress(Struct, frozen=True):
    """One entry of ``cluster.routes``, without credentials. The default port is 6222."""

    host: str
    port: int
    where: str

    @property
    def address(self) -> str:
        """Return ``host:port``."""
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class ClusterBlock(Struct, frozen=True):
    """The ``cluster`` block of nats.config."""

    name: Located[str] | None
    listen: Listen | None
    advertise: Located[str] | None
    routes: tuple[RouteAddress, ...]
    has_tls: bool
    where: str


class JetStreamBlock(Struct, frozen=True):
    """The ``jetstream`` block: limits in bytes, ``None`` where they are left to the server."""

    enabled: bool
    store_dir: Located[str] | None
    max_memory: int | None
    max_file: int | None
    where: str


class ResolverBlock(Struct, frozen=True):
    """The ``resolver`` block: ``interval`` in seconds."""

    kind: str
    directory: Located[str] | None
    interval: float | None
    where: str


class ConfigProblem(Struct, frozen=True):
    """Something in a file that parses and that the server refuses all the same.

    ``since`` is the first version that refuses it, such as ``2.12``; empty where every one does. ``key`` is
    ``server_name``, ``cluster.name`` or ``system_account``, if that setting is the problem.
    """

    where: str
    message: str
    since: str = ""
    key: str = ""

    def concerns(self, version: str | None) -> bool:
        """Tell whether a server of this version refuses it; one of unknown version does."""
        if not self.since or version is None:
            return True
        return _release(version) >= _release(self.since)


def _release(version: str) -> tuple[int, ...]:
    return tuple(int(part) for part in re.findall(r"\d{1,9}", version)[:2])


class ConfigPitfall(Struct, frozen=True):
    """A value that the server reads other than it is written: ``key`` is its path as messages write it."""

    key: str
    where: str
    written: str
    read: str
    advice: str


class NatsConfig(Struct, frozen=True):
    """nats.config: what the rules compare, and every setting for the comparison by key.

    A value that is unknown is ``None`` and not among the ``settings``, as one that is not set; ``lacking`` tells which.
    """

    path: str
    server_name: Located[str] | None
    client: Listen | None
    """``None`` where the port or the host is unknown: the server has a default for both"""
    websocket: Listen | None
    cluster: ClusterBlock | None
    jetstream: JetStreamBlock | None
    resolver: ResolverBlock | None
    operators: tuple[Located[Token | Flaw], ...]
    system_account: Located[str] | None
    preload: tuple[Preloaded, ...]
    has_client_tls: bool
    log_file: Located[str] | None
    settings: tuple[Setting, ...]
    problems: tuple[ConfigProblem, ...] = ()
    has_websocket_tls: bool = False
    certificate_files: tuple[CertificateFile, ...] = ()
    pitfalls: tuple[ConfigPitfall, ...] = ()
    fingerprints: str = ""
    """as of SymphonyConfig"""
    unknown: tuple[UnknownSetting, ...] = ()
    route_trust: RouteTrust | None = None
    """``None`` where routes have no TLS, or where its files cannot be read"""
    digest: str = ""
    """as the server's ``config_digest``; empty where it is unknown, as with variables of the environment"""
    written_at: float | None = None
    """when the file was last written, in Unix seconds by the clock of its host"""
    monitoring: MonitoringListen | None = None
    client_tls: ClientTls | None = None
    """``None`` without TLS, and where the certificate is in the file of its key"""

    def lacking(self, *keys: str) -> Missing | None:
        """Say why one of the settings is unknown, such as ``cluster.name``; ``None`` where all are known.

        The sentence is the same for every setting of a file, so that a report has it once.
        """
        paths = [tuple(key.split(".")) for key in keys]
        if not any(each.concerns(path) for each in self.unknown for path in paths):
            return None
        return self.unresolved

    @property
    def unresolved(self) -> Missing:
        """Return the sentence that names every unknown setting of the file."""
        told = sorted(
            {
                f"{each.source} cannot be read"
                if each.is_block
                else f"{each.source} ({'.'.join(each.path)}) is unknown"
                for each in self.unknown
            }
        )
        return Missing.of(Reason.INCOMPLETE_CONFIG, self.path, ", ".join(told))
