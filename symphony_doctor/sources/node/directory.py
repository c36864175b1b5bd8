"""A node's Symphony directory: configuration, resolver directory and stream tree. Nothing is written."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path, PurePath
from typing import TYPE_CHECKING, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats import symphony_config, symphony_info
from symphony_doctor.formats.position import FormatError
from symphony_doctor.formats.secrets import find as secret_values
from symphony_doctor.formats.secrets import harmless
from symphony_doctor.formats.secrets.harmless import Rule, Shape
from symphony_doctor.model.accounts import AccountFile
from symphony_doctor.model.certificate import PortCertificate
from symphony_doctor.model.configuration import ConfigProblem, NatsConfig, Setting, Stage, SymphonyConfig
from symphony_doctor.model.effective import RESOLVER_DIR, STORE_DIR
from symphony_doctor.model.evidence import NOT_ASKED, Evidence, EvidenceState, Missing, Reason, Seen
from symphony_doctor.model.identity import Flaw, Located, Token
from symphony_doctor.model.instance import DeniedData, Instance
from symphony_doctor.model.jetstream import Store, StoreLayout, StreamDirectory, UnusedStore
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.discovery.container import Container
from symphony_doctor.sources.files.file_system import LOCAL, MAX_ENTRIES, FileSystem, UnreachedError
from symphony_doctor.sources.files.partial_read import PartialRead, settle
from symphony_doctor.sources.files.service_user import ServiceUser
from symphony_doctor.sources.node.accounts import SMALL_LIMIT, ResolverDirectory
from symphony_doctor.sources.node.certificates import locate_client_tls, read_certificates, read_route_trust
from symphony_doctor.sources.node.file_access import is_in_container_of_server, may_be_public, read_access
from symphony_doctor.sources.node.ownership import denied_configs, denied_in_resolver, denied_in_store
from symphony_doctor.sources.node.paths import ACCOUNTS, NodePaths
from symphony_doctor.sources.node.store import REREAD_AFTER_SECONDS, StoreDirectory, unused_stores
from symphony_doctor.sources.node.store_layout import can_have_layout, layout_of
from symphony_doctor.sources.node.stream_configs import StreamConfigReader
from symphony_doctor.sources.node.tokens import TokenReader, token_of
from symphony_doctor.sources.observation import NodeFiles
from symphony_doctor.sources.remote.container_host import ContainerHost
from symphony_doctor.sources.remote.host import NO_DIRECTORY, RemoteHost, SshHost

if TYPE_CHECKING:
    from symphony_doctor.formats.nats.config import Map

T = TypeVar("T")

CONFIG_LIMIT = 4 * 1024 * 1024
"""Bytes of a configuration file; the largest with a thousand preloaded accounts is below 1 MB."""

USUAL_DIRECTORIES = ("/opt/symphony", "/var/lib/symphony", "/etc/symphony")
"""Common directories of a node."""

Fingerprint = Callable[[str], str]
FindEnvironment = Callable[[], Mapping[str, str]]
"""Returns the environment of the node's own server, as far as it is known; called where nats.config needs it."""
FindInstance = Callable[[], Instance | None]
"""Returns the unit and the process of the node."""

_MAX_ENTRIES = 10_000
_NO_INSTANCE = Missing.of(Reason.LACKS, detail="unit or process of the node", name="the host")


class NodeDirectory(Struct, frozen=True):
    """The location of a node, from ``--node [NAME=]DIR`` or from discovery.

    ``directory`` is on ``host``, if that is set. ``container`` is the container that runs the node. ``mounted_config``
    and ``mounted_symphony`` are nats.config and symphony.config if they are mounted from elsewhere, under any name.
    Several nodes can then share one directory.
    """

    directory: Path
    name: str | None = None
    container: Container | None = None
    host: RemoteHost | None = None
    mounted_config: Path | None = None
    mounted_symphony: Path | None = None
    service: str = ""
    """the command that controls the node's service, with ``{action}`` for start, stop or restart"""
    is_presumed: bool = False
    """only a route names its host (``--ssh``)"""
    failure: Missing | None = None
    """why its host could not be read when the node was searched for"""
    failed_until: float = 0.0
    """monotonic time until which ``failure`` is reused, so that a host that is down costs only one timeout"""
    working_directory: Path | None = None
    """the server's working directory, if a command that changes the node has determined it"""
    service_user: ServiceUser | None = None
    """the user of its service, if such a command has determined it"""

    @property
    def is_only_host(self) -> bool:
        """Tell whether only the SSH host is known, so that the directory must be searched for."""
        return isinstance(self.host, SshHost) and self.directory == NO_DIRECTORY

    @property
    def nats_config(self) -> Path:
        """Return where the node's nats.config is."""
        return self.mounted_config or self.directory / "nats.config"

    @property
    def symphony_config(self) -> Path:
        """Return where the node's symphony.config is."""
        return self.mounted_symphony or self.directory / "symphony.config"

    @property
    def place(self) -> str:
        """Return the directory as it was given, with its host: no two nodes of a run have the same."""
        return str(self.mounted_config or self.directory) if self.host is None else f"{self.host.url}{self.directory}"

    @property
    def identity(self) -> str:
        """Return a key that is equal for all paths to the same directory."""
        return os.path.realpath(self.mounted_config or self.directory) if self.host is None else self.place


class NodeReader:
    """A reader of one node directory. A slow or failed part does not affect the other parts.

    nats.config is read first, because it has the paths of the other parts. Those are read concurrently.
    """

    def __init__(
        self,
        node: NodeDirectory,
        read_token: TokenReader,
        read_config: StreamConfigReader,
        fingerprint: Fingerprint,
        environment: FindEnvironment,
        files: FileSystem = LOCAL,
        instance: FindInstance = lambda: None,
        *,
        read_data: bool = True,
        directories: Mapping[str, str] | None = None,
    ) -> None:
        """Store the node, its file system and the shared decoders, without reading anything.

        ``environment`` and ``instance`` find the variables and the unit or process of its server, when these are
        needed. Without ``read_data``, only the configurations are read. The private attributes collect the results,
        so that a timeout loses nothing that was read before. ``directories`` are those of the store and the resolver,
        by key of nats.config, if Symphony sets them itself.
        """
        self._directories = directories or {}
        self._config_files = {node.nats_config}
        self._config_changed_at: float | None = None
        self._read_data = read_data
        self.node = node
        self.directory = node.directory
        self.read_token = read_token
        self.read_config = read_config
        self.fingerprint = fingerprint
        self.find_environment = environment
        self.find_instance = instance
        self.container = node.container
        self.files = files
        self._paths: NodePaths
        # the directory from which a relative log_file counts
        self._log_base = ""
        self._instance: Evidence[Instance] | None = None
        self._nats_evidence: Evidence[NatsConfig] | None = None
        self._symphony_evidence: Evidence[SymphonyConfig] | None = None
        self._certificates: tuple[PortCertificate, ...] = ()
        self._accounts: ResolverDirectory | Missing | None = None
        self._store: StoreDirectory | Missing | None = None
        self._unused: tuple[UnusedStore, ...] = ()
        self._is_resolver_link_or_mount = False
        # why the walk through the store failed, which yields its layout and the data that another user owns
        self._unread_trees: Missing | None = None
        self._layout: StoreLayout | None = None
        self._denied: tuple[DeniedData, ...] = ()
        # why a read ended early: by the store or the resolver, and under None for any other read
        self._failures: dict[PartialRead | None, Missing] = {}
        self._deadline = Deadline(0.0)
        # other users may be able to read symphony.config, so its permissions need a further read
        self._may_be_public = False

    async def collect(self, deadline: Deadline, store_deadline: Callable[[], Deadline] | None = None) -> NodeFiles:
        """Read all that can be read by the deadline. ``store_deadline`` starts another one after nats.config."""
        self._deadline = deadline
        await asyncio.gather(
            self._settle(self._read_symphony_config, deadline), self._read_from_nats_config(deadline, store_deadline)
        )
        if self._may_be_public:
            await self._settle(self._read_access, self._deadline)
        if self._is_newer_than_instance():
            await self._settle(self._find_config_backup, self._deadline)
        return self.found()

    async def _read_from_nats_config(self, deadline: Deadline, store_deadline: Callable[[], Deadline] | None) -> None:
        """Read nats.config, and then the certificates, the stores and the accounts whose paths it has."""
        is_config_read = await self._settle(self._read_nats_config, deadline)
        if not is_config_read or not self._read_data:
            return
        if store_deadline is not None:
            deadline = store_deadline()
            self._deadline = deadline
        directories = [part for part in (self._store, self._accounts) if isinstance(part, PartialRead)]
        reads = (self._read_certificates, self._read_unused_stores, *directories)
        await asyncio.gather(*(self._settle(read, deadline) for read in reads))
        if self._failures:
            return
        if isinstance(self._instance, Seen) and self._instance.value.is_running and self._lacks_jwts():
            await self._settle(self._find_accounts_beside_store, deadline)
        # Walk the store only after the streams were listed. A server creates the Raft group of a stream before the
        # stream's directory, so the walk then finds the group of every listed stream.
        if not await self._settle(self._read_trees, deadline):
            self._unread_trees = self._failures[None]

    def _lacks_jwts(self) -> bool:
        accounts = self._found_accounts(NOT_ASKED)
        return not accounts.value if isinstance(accounts, Seen) else accounts.is_absence

    def _find_accounts_beside_store(self) -> None:
        """Look for JWTs where the specification has them. A server stores some at each start, so it must have them."""
        if not isinstance(self._instance, Seen) or not isinstance(self._store, StoreDirectory) or self.container:
            return
        instance = self._instance.value
        directory = Path(instance.open_files.store or self._store.path).parent.parent / ACCOUNTS
        names = self.files.list_directory(directory, MAX_ENTRIES)
        if isinstance(names, Seen) and any(name.endswith(".jwt") for name in names.value):
            self._instance = replace(self._instance, value=replace(instance, accounts_beside_store=str(directory)))

    def _read_trees(self) -> None:
        """Read the layout of the store, and find the data that belongs to another user than the server.

        Without a known user, or with root, no data counts as denied.
        """
        user = self._expected_data_owner()
        layout, denied = self._read_store_tree(user)
        if user and self.container is None:
            denied += denied_configs((self.node.nats_config, self.node.symphony_config), user, self.files)
        if isinstance(self._accounts, ResolverDirectory):
            if user:
                resolver = self._accounts.directory
                denied += denied_in_resolver(resolver, self.files.tree(resolver), user, self.files)
            self._is_resolver_link_or_mount = self._accounts.is_link_or_mount_point()
        self._layout = layout
        self._denied = tuple(denied)
        # denied data is reported as a part of the instance, so a container needs one even if no process runs in it
        if denied:
            self._record_user_of_container(user)

    def _read_store_tree(self, user: int | None) -> tuple[StoreLayout | None, list[DeniedData]]:
        """Walk the store, and return its layout and the data that ``user``, who runs the server, cannot use.

        A layout needs a complete listing. So the walk is skipped if the store is too large for that, and there is no
        user to check either.
        """
        if not isinstance(self._store, StoreDirectory) or not (user or can_have_layout(self._store.stream_count)):
            return None, []
        store = self._store.path
        tree = self.files.tree(store)
        layout = layout_of(tree) if tree is not None else None
        denied = list(denied_in_store(store, tree, user, self.files)) if user else []
        return layout, denied

    def _record_user_of_container(self, user: int | None) -> None:
        """Record the server's user in the instance of a node in a container. Do nothing for any other node.

        Denied data is reported as a part of the instance, so a container needs an instance even if no process runs.
        """
        if self.container is None:
            return
        placeholder = Instance(has_own_network=self.container.own_network)
        instance = self._instance.value if isinstance(self._instance, Seen) else placeholder
        self._instance = Seen(replace(instance, user=user), self.node.place)

    def _expected_data_owner(self) -> int | None:
        """Return the user who should own the node's data; ``None`` if that is not certain."""
        user = self._user
        if isinstance(self.node.host, ContainerHost) and self.node.host.is_pod:
            return self._user_in_pod()
        if self.container is not None and (self.node.host is not None or user != self.container.likely_user):
            return None  # a repair would give the data to this user, so the file and the container must agree
        return user

    def _user_in_pod(self) -> int | None:
        """Return the user id that should own the data of a pod; ``None`` if it is unknown, or is root.

        The doctor knows only the user of the shell through which it reads the files. In a sidecar or a debug pod,
        that can be another user than the server's. So it counts only if it owns something in the store or in the
        resolver's directory.
        """
        user = self.files.reading_user()
        if not user:
            return None
        folders = []
        if isinstance(self._store, StoreDirectory):
            folders.append(self._store.path)
        if isinstance(self._accounts, ResolverDirectory):
            folders.append(self._accounts.directory)
        trees = filter(None, [self.files.tree(folder) for folder in folders])
        for tree in trees:
            if any(entry.user == user for entry in tree.entries.values()):
                return user
        return None

    def found(self, over: Missing | None = None) -> NodeFiles:
        """Return the evidence read so far. ``over`` is the reason why the rest is missing.

        Without ``over``, the reason is the failure that was recorded, or else a timeout.
        """
        default_reason = self._timeout_reason() if self._read_data else NOT_ASKED
        why_missing = over or self._failures.get(None) or default_reason
        return NodeFiles(
            given_name=self.node.name,
            directory=self.node.place,
            symphony_config=self._symphony_evidence or why_missing,
            nats_config=self._nats_evidence or why_missing,
            account_files=self._found_accounts(why_missing),
            stream_directories=self._found_streams(why_missing),
            store=self._found_store(why_missing),
            certificates=self._certificates,
            instance=self._found_instance(why_missing),
            host=self._host_name(),
            log_base=self._log_base,
            is_presumed=self.node.is_presumed,
            config_changed_at=self._config_changed_at,
        )

    def _found_accounts(self, why_missing: Missing) -> Evidence[tuple[AccountFile, ...]]:
        accounts = self._accounts
        if not isinstance(accounts, ResolverDirectory):
            return accounts or why_missing
        return accounts.found(self._failures.get(accounts, why_missing), self._deadline.total)

    def _found_streams(self, why_missing: Missing) -> Evidence[tuple[StreamDirectory, ...]]:
        store = self._store
        if not isinstance(store, StoreDirectory):
            return store or why_missing
        return store.found(self._failures.get(store, why_missing), self._deadline.total)

    def _found_instance(self, why_missing: Missing) -> Evidence[Instance]:
        if isinstance(self._instance, Seen) and self._unread_trees is None:
            return replace(self._instance, value=replace(self._instance.value, denied=self._denied))
        return self._instance or why_missing

    def _host_name(self) -> str:
        """Return the node's SSH host, or this machine's name if the node is installed here; else an empty string."""
        if isinstance(self.node.host, SshHost):
            return self.node.host.host
        is_installed = isinstance(self._instance, Seen) or str(self.directory) in USUAL_DIRECTORIES
        return os.uname().nodename if is_installed and self.node.host is None and self.container is None else ""

    def _timeout_reason(self) -> Missing:
        why = "the file system does not respond, or the files are very large"
        return Missing.of(Reason.READ_TIMED_OUT, self.node.place, why)

    async def _settle(self, work: PartialRead | Callable[[], None], deadline: Deadline) -> bool:
        """Run one read, and return whether it finished. Record the reason in ``_failures`` if it did not."""
        part = work if isinstance(work, PartialRead) else None
        try:
            if isinstance(work, PartialRead):
                await settle(work, deadline)
            else:
                await self.files.settle(work, deadline)
        except UnreachedError as error:
            self._failures[part] = error.missing
        except TimeoutError:
            self._failures[part] = self._timeout_reason()
        else:
            return True
        # a Missing so far may only mean that a remote file was not fetched yet, so discard it
        if not isinstance(self._nats_evidence, Seen):
            self._nats_evidence = None
        if not isinstance(self._symphony_evidence, Seen):
            self._symphony_evidence = None
        return False

    def _read_nats_config(self) -> None:
        """Find the node's unit or process, read nats.config, and locate the log, the accounts and the store."""
        self.files.changed_at(self.node.nats_config)  # another host sends it with the first files
        instance = self.find_instance()
        self._instance = _NO_INSTANCE if instance is None else Seen(instance, self.node.place)
        paths = NodePaths(
            self.node.directory,
            self.files,
            instance,
            self._storage_location,
            container=self.node.container,
            nats_config=self.node.nats_config,
            is_remote=self.node.host is not None,
        )
        self._paths = paths
        evidence = self._read_stable(self.node.nats_config, self._parse_nats_config)
        times = (*map(self.files.written_at, self._config_files), *map(self.files.changed_at, self._config_files))
        self._config_changed_at = max(filter(None, times), default=None)
        if isinstance(evidence, Seen):
            evidence = replace(evidence, value=replace(evidence.value, changed_at=self._config_changed_at))
        self._nats_evidence = evidence
        config = evidence.value if isinstance(evidence, Seen) else None
        # the directory from which a relative log_file counts
        self._log_base = str(paths.base_of(config.log_file.value)) if config and config.log_file else ""
        accounts = self._locate_accounts(config, paths)
        store = self._locate_store(config, paths)
        self._accounts = accounts
        self._store = store

    def _locate_accounts(self, config: NatsConfig | None, paths: NodePaths) -> ResolverDirectory | Missing:
        """Return a reader of the resolver's directory, or the reason why its path is unknown."""
        setting = config.resolver.directory if config and config.resolver else None
        configured_path = self._directories.get(RESOLVER_DIR, setting.value if setting else None)
        directory = _why_unresolved(config, "resolver.dir") or paths.accounts(configured_path)
        if isinstance(directory, Missing):
            return directory
        return ResolverDirectory(directory, self.read_token, self.files)

    def _locate_store(self, config: NatsConfig | None, paths: NodePaths) -> StoreDirectory | Missing:
        """Return a reader of the store, or the reason why its path is unknown."""
        setting = config.jetstream.store_dir if config and config.jetstream else None
        configured_path = self._directories.get(STORE_DIR, setting.value if setting else None)
        # a server without JetStream has no store, also where others left theirs in the temporary directory
        has_jetstream = config is not None and config.jetstream is not None and config.jetstream.enabled
        environment = self.find_environment if has_jetstream else None
        why_unknown = _why_unresolved(config, "jetstream.store_dir", "store_dir")
        store_dir = why_unknown or paths.storage(configured_path, environment)
        if isinstance(store_dir, Missing):
            return store_dir
        return StoreDirectory(store_dir / "jetstream", self.read_config, self.files)

    def _read_symphony_config(self) -> None:
        """Read symphony.config, and its permissions unless the node is in a container."""
        self._symphony_evidence = self._read_stable(self.node.symphony_config, self._parse_symphony_config)
        if isinstance(self.node.host, SshHost) or (self.node.host is None and not is_in_container_of_server()):
            # only a file that others may read costs more requests to its host
            self._may_be_public = may_be_public(self.node.symphony_config, self.files)
            if not self._may_be_public:
                self._read_access()

    def _read_access(self) -> None:
        if isinstance(self._symphony_evidence, Seen):
            store = self._store.path if isinstance(self._store, StoreDirectory) else None
            access = read_access(self.node.symphony_config, store, self.files)
            self._symphony_evidence = replace(
                self._symphony_evidence, value=replace(self._symphony_evidence.value, access=access)
            )

    def _is_newer_than_instance(self) -> bool:
        """Tell whether symphony.config was written after the node's process started."""
        written = self._symphony_evidence.value.written_at if isinstance(self._symphony_evidence, Seen) else None
        started = self._instance.value.started_at if isinstance(self._instance, Seen) else None
        return written is not None and started is not None and written > started

    def _find_config_backup(self) -> None:
        """Note whether `fix` has replaced symphony.config, and kept the former file."""
        path = self.node.symphony_config
        names = self.files.list_directory(path.parent, _MAX_ENTRIES)
        if isinstance(self._symphony_evidence, Seen) and isinstance(names, Seen):
            was_repaired = any(name.startswith(f"{path.name}.before-") for name in names.value)
            self._symphony_evidence = replace(
                self._symphony_evidence, value=replace(self._symphony_evidence.value, was_repaired=was_repaired)
            )

    def _storage_location(self) -> str:
        """Return the data directory that symphony.config names; nothing if it names none."""
        content = self.files.read_file(self.node.symphony_config, CONFIG_LIMIT)
        return symphony_config.storage_location(content.value) if isinstance(content, Seen) else ""

    def _read_certificates(self) -> None:
        """Read the certificates that nats.config names, the CAs that its routes trust, and the client's TLS paths."""
        if isinstance(self._nats_evidence, Seen):
            certificate_files = self._nats_evidence.value.certificate_files
            base = self._paths.base_of(certificate_files[0].path) if certificate_files else self.directory
            self._certificates = read_certificates(certificate_files, base, self.files)
            trust = read_route_trust(certificate_files, base, self.files)
            client = locate_client_tls(certificate_files, base, self.files)
            self._nats_evidence = replace(
                self._nats_evidence, value=replace(self._nats_evidence.value, route_trust=trust, client_tls=client)
            )

    def _read_stable(self, path: Path, parse: Callable[[Path, bytes], Evidence[T]]) -> Evidence[T]:
        """Read and parse a configuration, and accept the result only if a second read returns the same content.

        A file is briefly empty or short while it is being written. If it changes in two attempts, it is reported as
        changing.
        """
        for _ in range(2):
            content = self.files.read_file(path, CONFIG_LIMIT)
            try:
                result = parse(path, content.value) if isinstance(content, Seen) else content
            except FormatError as error:
                result = Missing.of(Reason.INVALID, str(path), str(error))
            may_be_half_written = isinstance(result, Missing) and (
                result.is_absence or result.state is EvidenceState.UNREADABLE
            )
            if may_be_half_written:
                time.sleep(REREAD_AFTER_SECONDS)
            if self.files.read_file(path, CONFIG_LIMIT) == content:
                return result
        return Missing.of(Reason.CHANGING, str(path))

    def _read_unused_stores(self) -> None:
        """Search the node's directory, and the working directory of its unit, for stores that nats.config omits."""
        used_store = self._store.path if isinstance(self._store, StoreDirectory) else None
        working = self._instance.value.working_directory if isinstance(self._instance, Seen) else ""
        works_elsewhere = working not in {"", "/"} and self.files.resolve(Path(working)) != self._paths.root
        # a server that was started by hand works in any directory, such as the one that holds other nodes
        has_unit = isinstance(self._instance, Seen) and bool(self._instance.value.unit)
        folders = [self.directory]
        if works_elsewhere and has_unit:
            folders.append(Path(working))
        stores: list[UnusedStore] = []
        for folder in folders:
            stores += unused_stores(folder, used_store, self.files)
        self._unused = tuple(stores)

    def _found_store(self, why_missing: Missing) -> Evidence[Store]:
        """Return the store with what the other reads have found: deleted accounts, its layout, and unused stores."""
        if not isinstance(self._store, StoreDirectory):
            return self._store or why_missing
        evidence = self._store.store(self._failures.get(self._store, why_missing))
        if isinstance(evidence, Missing):
            if self._unused and evidence.is_absence:
                # the configured store does not exist yet, and the streams are in an unused one
                path = str(self._store.path)
                return Seen(Store(path, (), None, unused=self._unused, is_absent=True), path)
            return evidence
        deleted_accounts = self._accounts.deleted if isinstance(self._accounts, ResolverDirectory) else ()
        store = replace(
            evidence.value,
            deleted_accounts=deleted_accounts,
            layout=self._layout,
            is_resolver_fixed=self._is_resolver_link_or_mount,
            unused=self._unused,
        )
        # without the owners and the layout, the checks of the store would pass unseen
        return replace(evidence, value=store, lacking=evidence.lacking or self._unread_trees)

    def _parse_symphony_config(self, path: Path, content: bytes) -> Evidence[SymphonyConfig]:
        """Convert the content of symphony.config to the model. Raises ``FormatError`` if it is invalid."""
        parsed = symphony_config.parse(content, str(path), self.fingerprint)
        port_values = (setting.value for setting in parsed.settings if setting.path == ("network", "uiport"))
        ui_port = next((value for value in port_values if isinstance(value, int)), None)
        settings = tuple(
            Setting(setting.path, setting.display, str(setting.position), setting.secret) for setting in parsed.settings
        )
        tokens = tuple(Located(token_of(jwt.value), jwt.where) for jwt in (*parsed.operators, *parsed.accounts))
        host_names: list[Located[str]] = []
        for account in parsed.accounts:
            host_names += (Located(name, account.where) for name in symphony_info.host_names(account.value.text))
        config = SymphonyConfig(
            path=str(path),
            settings=settings,
            tokens=tokens,
            seeds=parsed.seeds,
            damaged_seeds=parsed.damaged_seeds,
            ui_port=ui_port,
            written_at=self.files.written_at(path),
            host_names=tuple(host_names),
        )
        return Seen(config, str(path))

    def _parse_nats_config(self, path: Path, content: bytes) -> Evidence[NatsConfig]:
        """Convert the content of nats.config to the model, with the problems that keep a server from starting.

        The file is first parsed without variables, for its digest. Only if it has unknown values, the server's
        environment is searched for and the file is parsed again. Raises ``FormatError`` if the syntax is invalid.
        """
        from symphony_doctor.formats.nats import config as nats_config  # noqa: PLC0415 - the grammar is built where there is a file
        from symphony_doctor.formats.nats.config.tree import unset_variables  # noqa: PLC0415
        from symphony_doctor.formats.nats.settings import nats_settings  # noqa: PLC0415
        from symphony_doctor.sources.node.startup import read_tls_files  # noqa: PLC0415

        parse = partial(nats_config.parse, content, str(path), read_include=self._read_include, keep_unknown=True)
        tree = parse(environment={})
        digest = nats_config.digest(tree)
        variable_keys = {key for key, _ in unset_variables(tree)}
        if nats_config.has_unknown(tree):
            tree = parse(environment=self.find_environment())

        problems = self._problems_of(tree)
        if not tree.entries and tree.unread is None:
            return Missing.of(Reason.INVALID, str(path), f"{path} contains no settings of nats-server")

        config = nats_settings(tree, str(path), self.read_token, self._operator_file, self._display_value, problems)
        if config.has_client_tls:
            config = replace(config, tls_files=read_tls_files(tree, self._locator(tree), self.files, self._user))
        # The name of an unknown key can itself be a secret. The settings have such names masked, so keep only the
        # keys that appear there unmasked.
        shown_keys = variable_keys.intersection(setting.key for setting in config.settings)
        config = replace(config, keys_with_variables=tuple(sorted(shown_keys)))
        return Seen(replace(config, digest=digest, written_at=self.files.written_at(path)), str(path))

    def _problems_of(self, tree: Map) -> tuple[ConfigProblem, ...]:
        """Return all that keeps a server from starting with a parsed nats.config. Mere warnings are omitted."""
        from symphony_doctor.formats.nats import config as nats_config  # noqa: PLC0415
        from symphony_doctor.sources.node.startup import file_problems, operators_of  # noqa: PLC0415

        problems = [ConfigProblem(str(refused.position), refused.refusal) for refused in nats_config.refusals(tree)]
        errors_by_stage = {
            Stage.PARSING: [problem for problem in nats_config.problems(tree) if not problem.warning],
            Stage.STARTING: nats_config.start_problems(tree, operators_of(tree, self._operator_text)),
            None: file_problems(tree, self._locator(tree), self.files, self._user),
        }
        for stage, errors in errors_by_stage.items():
            problems += (
                ConfigProblem(
                    str(error.position), error.message, error.since, error.key, stage, error.lacks, error.until
                )
                for error in errors
            )
        return tuple(problems)

    @property
    def _user(self) -> int | None:
        """Return the user that must be able to use the node's files; ``None`` if it is unknown."""
        if self.container is not None and self.container.is_unprivileged:
            # a container can map its users, but only the owner can read a private symphony.config
            entry = self.files.entry(self.node.symphony_config)
            return entry.user if entry is not None and not entry.mode & 0o044 else None
        return self._instance.value.user if isinstance(self._instance, Seen) else None

    def _locator(self, tree: Map) -> Callable[[str], Path | None]:
        """Return a function that translates a path in nats.config to the path at which the doctor can read the file.

        The paths of a container are translated to those on its host. An absolute path in a directory that was copied
        from another machine is searched inside that directory. The function returns ``None`` if the file cannot be
        located.
        """
        is_copy = self._is_copied_directory(tree)

        def locate(written: str) -> Path | None:
            path = Path(written)
            base = self._paths.base_of(written)
            if self.container is not None and base == self.directory:
                path_on_host = self.container.outside(written, self.directory)
                return path_on_host if isinstance(path_on_host, Path) else None
            if not path.is_absolute() or self.files.exists(path):
                return base / path
            return self._paths.inside(path) if is_copy else path

        return locate

    def _is_copied_directory(self, tree: Map) -> bool:
        """Tell whether the node's directory was copied from another machine. ``tree`` is its parsed nats.config.

        Only a local directory without a container and without a running server can be such a copy.
        """
        from symphony_doctor.sources.node.startup import is_of_another_machine  # noqa: PLC0415

        may_be_copy = self.node.host is None and self.container is None and not isinstance(self._instance, Seen)
        return may_be_copy and is_of_another_machine(tree, self.files)

    def _read_include(self, path: str) -> bytes:
        """Read a file that nats.config includes. Raises ``FileNotFoundError`` if it is lost, else ``OSError``."""
        self._config_files.add(Path(path))
        self.files.changed_at(Path(path))  # another host sends it with the file
        content = self.files.read_file(path, CONFIG_LIMIT)
        if isinstance(content, Missing):
            # if this directory is a copy, a file outside it may simply not have been copied
            is_lost = content.is_absence and PurePath(path).is_relative_to(self.directory)
            raise FileNotFoundError(content.why) if is_lost else OSError(content.why)
        return content.value

    def _operator_file(self, written: str) -> Token | Flaw:
        text = self._operator_text(written)
        if text is None:
            return Flaw("unreadable", f"cannot find the operator file {written}")
        return self.read_token(text)

    def _operator_text(self, written: str) -> bytes | None:
        for path in (self._paths.base_of(written) / written, self.directory / PurePath(written).name):
            content = self.files.read_file(path, SMALL_LIMIT)
            if isinstance(content, Seen):
                return content.value
        return None

    def _display_value(self, path: tuple[str, ...], text: str, rule: Rule) -> tuple[str, bool]:
        """Return a value of nats.config for display, and whether it is secret.

        Harmless values stay, paths in the node become relative, and a JWT becomes its subject and digest. Any other
        value becomes a fingerprint.
        """
        if text.startswith("eyJ") and secret_values.is_public(text):
            token = self.read_token(text)
            if isinstance(token, Token):
                return f"JWT of {token.subject} ({token.digest[:12]})", False
            return "a damaged JWT", False
        relative_text = self._relative_to_node(text)
        if relative_text != text and rule is Shape.PATH:
            return relative_text, False  # a long path looks like a key, and this one exists
        return harmless.shown(rule, relative_text, self.fingerprint, names=path)

    def _relative_to_node(self, text: str) -> str:
        """Return a path inside the node's directory as a relative path, and any other text unchanged."""
        for base in {str(self.directory), str(self._paths.root)}:
            if text.startswith(base + os.sep):
                return text[len(base) + 1 :]
        may_be_copy = not isinstance(self.node.host, ContainerHost)
        inside = self._paths.inside(PurePath(text)) if text.startswith(os.sep) and may_be_copy else None
        return text if inside is None else str(inside.relative_to(self.directory))


def _why_unresolved(config: NatsConfig | None, *keys: str) -> Missing | None:
    """Return why a directory is unknown if an unresolved variable sets it. Unread includes rarely set one."""
    if config is None:
        return None
    key_paths = [tuple(key.split(".")) for key in keys]
    is_variable = any(not unknown.is_block and unknown.path in key_paths for unknown in config.unknown)
    return config.lacking(*keys) if is_variable else None
