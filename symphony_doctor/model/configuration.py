"""The configuration files of a node, as values with their locations. Fingerprints replace the secrets."""

from __future__ import annotations

import json
from enum import StrEnum
from typing import Final, TypeVar

from msgspec import Struct

from symphony_doctor.model.certificate import CertificateFile, ClientTls, RouteTrust
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.file_access import FileAccess
from symphony_doctor.model.identity import Flaw, Located, Preloaded, SeedReference, Token
from symphony_doctor.model.names import format_address
from symphony_doctor.model.oidc import Oidc
from symphony_doctor.model.server_versions import Versions, refusing_versions
from symphony_doctor.model.tls_files import TlsFiles

T = TypeVar("T")

SYMPHONY: Final = "Symphony"
"""The ``source`` of an unknown setting that the program sets itself."""


class Setting(Struct, frozen=True):
    """One leaf of a configuration: its path of keys, its value and its location.

    ``shown`` is the value in canonical spelling, for display and comparison. For a secret it is the fingerprint.
    """

    path: tuple[str, ...]
    shown: str
    where: str
    secret: bool = False

    @property
    def key(self) -> str:
        """Return the path as it is written in messages: ``network.uiport``."""
        return ".".join(self.path)

    def read_as(self, kind: type[T]) -> Located[T] | None:
        """Return a value of symphony.config with its location; ``None`` if it is masked or has another type."""
        try:
            value = None if self.secret else json.loads(self.shown)
        except (ValueError, RecursionError):
            return None
        return Located(value, self.where) if isinstance(value, kind) else None


class SymphonyConfig(Struct, frozen=True):
    """symphony.config: every setting, and the identities found in it by value."""

    path: str
    settings: tuple[Setting, ...]
    tokens: tuple[Located[Token], ...]
    seeds: tuple[SeedReference, ...]
    ui_port: int | None
    fingerprints: str = ""
    """identifies the key of the secrets' fingerprints; only fingerprints made with the same key can be compared"""
    access: FileAccess | None = None
    """``None`` if unknown, and inside a container"""
    host_names: tuple[Located[str], ...] = ()
    """the hosts in the claims of its account JWTs; one of them is the external host name"""
    written_at: float | None = None
    """when the file was last written, in Unix seconds by the clock of its host"""
    was_repaired: bool = False
    """`fix` has kept a former file next to it; looked for only if the file is newer than the instance"""
    damaged_seeds: tuple[str, ...] = ()
    """the kind, operator or account, of each value that begins like a seed and has no valid checksum"""

    @property
    def has_identity(self) -> bool:
        """Tell whether the file contains a JWT or a seed of an operator or an account."""
        return bool(self.tokens or self.seeds)

    def setting(self, key: str) -> Setting | None:
        """Return the last setting with a key such as ``rbac.admin_group``; ``None`` if it is not set.

        Pass the key in lower case. The case in the file is ignored.
        """
        return next((setting for setting in reversed(self.settings) if setting.key.lower() == key), None)

    def value(self, key: str, kind: type[T]) -> Located[T] | None:
        """Return the value of a setting; ``None`` if it is not set, is masked, or has another type."""
        setting = self.setting(key)
        return setting.read_as(kind) if setting else None

    @property
    def oidc(self) -> Oidc:
        """Return the settings of the OpenID Connect provider."""
        candidates = (self.value("oidc.clientid", str), self.value("oidc.apiclientid", str))
        client_ids = [client_id for client_id in candidates if client_id]
        # the first that is not empty counts, else the first that is set
        preferred_client_id = max(client_ids, key=lambda client_id: bool(client_id.value), default=None)
        return Oidc(
            issuer=self.value("oidc.issuer", str),
            client_id=preferred_client_id,
            ui_client_id=self.value("oidc.uiclientid", str),
            tls_skip_verify=self.value("oidc.tls_skip_verify", bool),
            enabled=self.value("oidc.enabled", bool),
        )


class UnknownSetting(Struct, frozen=True):
    """A setting whose value cannot be resolved: ``source`` is the variable, the unread include, or ``Symphony``.

    For an included file, ``path`` is the including block, or () at the top level. Every key in that block is unknown,
    except those in ``known``, which are set after the include.
    """

    path: tuple[str, ...]
    source: str
    where: str
    known: tuple[str, ...] = ()

    @property
    def is_block(self) -> bool:
        """Tell whether a whole block is unknown, because an included file could not be read."""
        return self.source.startswith("include ")

    def concerns(self, path: tuple[str, ...]) -> bool:
        """Tell whether this makes the setting at ``path``, or one below it, unknown."""
        shared_depth = min(len(self.path), len(path))
        if self.path[:shared_depth] != path[:shared_depth]:
            return False
        if len(path) <= len(self.path):
            return True  # the unknown setting itself, or a block that contains it
        key_in_block = path[len(self.path)]
        return key_in_block not in self.known


class Listen(Struct, frozen=True):
    """A configured listening address. ``host`` is ``None`` for all interfaces."""

    host: str | None
    port: int
    where: str


class MonitoringListen(Struct, frozen=True):
    """The HTTP monitoring port. ``host`` is ``None`` for all interfaces."""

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
        return format_address(self.host, self.port)


class ClusterBlock(Struct, frozen=True):
    """The ``cluster`` block of nats.config."""

    name: Located[str] | None
    listen: Listen | None
    advertise: Located[str] | None
    routes: tuple[RouteAddress, ...]
    has_tls: bool
    where: str


class JetStreamBlock(Struct, frozen=True):
    """The ``jetstream`` block. Limits are in bytes, ``None`` if the server chooses them."""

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


class Stage(StrEnum):
    """The step at which a server rejects the text of its nats.config."""

    PARSING = "parsing"
    """at a start and at a reload"""
    STARTING = "starting"


class ConfigProblem(Struct, frozen=True):
    """A setting that has valid syntax but that the server rejects.

    ``since`` is the first version that rejects it, such as ``2.12``; empty for all versions. ``key`` is
    ``server_name``, ``cluster.name`` or ``system_account``, if that setting is the problem.
    """

    where: str
    message: str
    since: str = ""
    key: str = ""
    stage: Stage | None = None
    """``None`` for a problem of a file that nats.config names"""
    lacks: str = ""
    """the setting whose absence is the problem"""
    until: tuple[str, ...] = ()
    """the first release of each series that accepts the setting; empty if none does"""

    def concerns(self, version: str | None) -> bool:
        """Tell whether a server of this version rejects the setting. An unknown version counts as the newest."""
        if self.until:
            return version is not None and version in Versions(before=self.until, source="")
        if not self.since or version is None:
            return True
        return version in refusing_versions(self.since)


class ConfigPitfall(Struct, frozen=True):
    """A value that the server interprets differently than it appears. ``key`` is the dotted path of the setting."""

    key: str
    where: str
    written: str
    read: str
    advice: str


class NatsConfig(Struct, frozen=True):
    """nats.config: the values that checks use, and every setting for comparison by key.

    Both unknown and unset values are ``None`` and absent from ``settings``. ``lacking`` distinguishes them.
    ``settings`` has what the file contains. The other fields have what the server gets, which includes the values that
    Symphony sets itself.
    """

    path: str
    server_name: Located[str] | None
    client: Listen | None
    """``None`` only if the port or the host is unknown, because the server has a default for both"""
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
    """identifies the key of the secrets' fingerprints, as in ``SymphonyConfig``"""
    unknown: tuple[UnknownSetting, ...] = ()
    route_trust: RouteTrust | None = None
    """``None`` if routes have no TLS, or if the TLS files cannot be read"""
    digest: str = ""
    """comparable with the server's ``config_digest``; empty if unknown, as with environment variables"""
    written_at: float | None = None
    """when the file was last written, in Unix seconds by the clock of its host"""
    monitoring: MonitoringListen | None = None
    client_tls: ClientTls | None = None
    """``None`` without TLS, or if the certificate and its key share a file"""
    tls_files: TlsFiles | None = None
    """the condition of these files; also ``None`` if the doctor cannot locate them"""
    keys_with_variables: tuple[str, ...] = ()
    """the settings whose values come from the environment"""
    changed_at: float | None = None
    """when the file or an included one last changed, also by a copy that keeps its time of writing"""
    set_by_symphony: tuple[Setting, ...] = ()
    """the values that the server gets from the program, whatever the file contains; ``where`` is their evidence"""

    def is_set_by_symphony(self, key: str) -> bool:
        """Tell whether the program sets a setting itself, so that an edit of the file may not change it."""
        unknown_paths = (setting.path for setting in self.unknown if setting.source == SYMPHONY)
        return tuple(key.split(".")) in {*unknown_paths, *(setting.path for setting in self.set_by_symphony)}

    def lacking(self, *keys: str) -> Missing | None:
        """Return the reason why one of the settings, such as ``cluster.name``, is unknown; ``None`` if all are known.

        The sentence is the same for every setting of a file, so that a report has it once.
        """
        paths = [tuple(key.split(".")) for key in keys]
        for setting in self.unknown:
            if any(map(setting.concerns, paths)):
                return self.unresolved
        return None

    @property
    def unresolved(self) -> Missing:
        """Return the reason that names every unknown setting of the file."""
        if self.unknown and all(setting.source == SYMPHONY for setting in self.unknown):
            keys = ", ".join(".".join(setting.path) for setting in self.unknown)
            return Missing.of(Reason.SET_BY_SYMPHONY, self.path, keys)
        clauses = set()
        for setting in self.unknown:
            if setting.is_block:
                clauses.add(f"{setting.source} cannot be read")
            elif setting.source != SYMPHONY:
                clauses.add(f"{setting.source} ({'.'.join(setting.path)}) is unknown")
        return Missing.of(Reason.INCOMPLETE_CONFIG, self.path, ", ".join(sorted(clauses)))
