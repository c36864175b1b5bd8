"""A node's Symphony directory: configuration, resolver directory and stream tree. Nothing is written."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable, Iterator, Mapping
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
from symphony_doctor.model.certificate import PortCertificate
from symphony_doctor.model.configuration import ConfigProblem, NatsConfig, Setting, SymphonyConfig
from symphony_doctor.model.evidence import NOT_ASKED, Evidence, Missing, Reason, Seen, State
from symphony_doctor.model.identity import Flaw, Located, Token
from symphony_doctor.model.instance import DeniedData, Instance
from symphony_doctor.model.jetstream import Store, StoreLayout, UnusedStore
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.discovery.container import Container
from symphony_doctor.sources.files.file_system import LOCAL, FileSystem, UnreachedError
from symphony_doctor.sources.files.partial_read import PartialRead, settle
from symphony_doctor.sources.node.accounts import SMALL_LIMIT, ResolverDirectory
from symphony_doctor.sources.node.certificates import locate_client_tls, read_certificates, read_route_trust
from symphony_doctor.sources.node.file_access import is_in_container_of_server, may_be_public, read_access
from symphony_doctor.sources.node.ownership import denied_in_resolver, denied_in_store
from symphony_doctor.sources.node.paths import NodePaths
from symphony_doctor.sources.node.store import AGAIN, StoreDirectory, unused_stores
from symphony_doctor.sources.node.store_layout import can_have_layout, layout_of
from symphony_doctor.sources.node.stream_configs import StreamConfigReader
from symphony_doctor.sources.node.tokens import TokenReader, token_of
from symphony_doctor.sources.observation import NodeFiles
from symphony_doctor.sources.remote.container_host import ContainerHost
from symphony_doctor.sources.remote.host import NO_DIRECTORY, RemoteHost, SshHost

if TYPE_CHECKING:
    from symphony_doctor.formats.nats.config import Map, Problem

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
    ) -> None:
        """Store the directory and its decoders. Without ``read_data``, only the configurations are read."""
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
        self._log_base = ""
        self._instance: Evidence[Instance] | None = None
        self._nats: Evidence[NatsConfig] | None = None
        self._symphony: Evidence[SymphonyConfig] | None = None
        self._certificates: tuple[PortCertificate, ...] = ()
        self._accounts: ResolverDirectory | Missing | None = None
        self._store: StoreDirectory | Missing | None = None
        self._unused: tuple[UnusedStore, ...] = ()
        self._is_resolver_fixed = False
        self._unread_trees: Missing | None = None
        self._layout: StoreLayout | None = None
        self._denied: tuple[DeniedData, ...] = ()
        self._over: dict[PartialRead | None, Missing] = {}
        self._deadline = Deadline(0.0)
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
            await self._settle(self._find_kept_copy, self._deadline)
        return self.found()

    async def _read_from_nats_config(self, deadline: Deadline, store_deadline: Callable[[], Deadline] | None) -> None:
        if await self._settle(self._read_nats_config, deadline) and self._read_data:
            if store_deadline is not None:
                self._deadline = deadline = store_deadline()
            parts = [each for each in (self._store, self._accounts) if isinstance(each, PartialRead)]
            others = (self._read_certificates, self._read_unused_stores)
            await asyncio.gather(*(self._settle(each, deadline) for each in (*others, *parts)))
            # after the streams: a server creates the Raft group of a stream before its directory
            if not self._over and not await self._settle(self._read_trees, deadline):
                self._unread_trees = self._over[None]

    def _read_trees(self) -> None:
        """Read the layout of the store, and find the data that belongs to another user than the server."""
        user = self._user
        if isinstance(self.node.host, ContainerHost) and self.node.host.is_pod:
            user = self._user_in_pod()
        elif self.container is not None and (self.node.host is not None or user != self.container.likely_user):
            user = None  # a repair would give the data to this user, so the file and the container must agree
        denied: list[DeniedData] = []
        layout = None
        if isinstance(self._store, StoreDirectory) and (user or can_have_layout(self._store.stream_count)):
            store = self._store.path
            tree = self.files.tree(store)
            layout = layout_of(tree) if tree is not None else None
            denied += denied_in_store(store, tree, user, self.files) if user else ()
        if isinstance(self._accounts, ResolverDirectory) and user:
            resolver = self._accounts.directory
            denied += denied_in_resolver(resolver, self.files.tree(resolver), user, self.files)
        if isinstance(self._accounts, ResolverDirectory):
            self._is_resolver_fixed = self._accounts.is_fixed()
        self._layout = layout
        self._denied = tuple(denied)
        if denied and self.container is not None:
            unseen = Instance(has_own_network=self.container.own_network)
            instance = self._instance.value if isinstance(self._instance, Seen) else unseen
            self._instance = Seen(replace(instance, user=user), self.node.place)

    def _user_in_pod(self) -> int | None:
        """Return the user of a pod's shell if it owns a part of the data. A sidecar or a debug pod can have another."""
        user = self.files.reading_user()
        if not user:
            return None
        folders = []
        if isinstance(self._store, StoreDirectory):
            folders.append(self._store.path)
        if isinstance(self._accounts, ResolverDirectory):
            folders.append(self._accounts.directory)
        trees = filter(None, [self.files.tree(folder) for folder in folders])
        return user if any(entry.user == user for tree in trees for entry in tree.entries.values()) else None

    def found(self, over: Missing | None = None) -> NodeFiles:
        """Return the evidence read so far. ``over`` is the reason why the rest is missing."""
        over = over or self._over.get(None) or (self._late() if self._read_data else NOT_ASKED)
        accounts = self._accounts
        store = self._store
        seconds = self._deadline.total
        return NodeFiles(
            given_name=self.node.name,
            directory=self.node.place,
            symphony_config=self._symphony or over,
            nats_config=self._nats or over,
            account_files=accounts.found(self._over.get(accounts, over), seconds)
            if isinstance(accounts, ResolverDirectory)
            else accounts or over,
            stream_directories=store.found(self._over.get(store, over), seconds)
            if isinstance(store, StoreDirectory)
            else store or over,
            store=self._found_store(over),
            certificates=self._certificates,
            instance=self._found_instance(over),
            host=self._host(),
            log_base=self._log_base,
            is_presumed=self.node.is_presumed,
        )

    def _found_instance(self, over: Missing) -> Evidence[Instance]:
        if isinstance(self._instance, Seen) and self._unread_trees is None:
            return replace(self._instance, value=replace(self._instance.value, denied=self._denied))
        return self._instance or over

    def _host(self) -> str:
        if isinstance(self.node.host, SshHost):
            return self.node.host.host
        is_installed = isinstance(self._instance, Seen) or str(self.directory) in USUAL_DIRECTORIES
        return os.uname().nodename if is_installed and self.node.host is None and self.container is None else ""

    def _late(self) -> Missing:
        why = "the file system does not respond, or the files are very large"
        return Missing.of(Reason.READ_TIMED_OUT, self.node.place, why)

    async def _settle(self, work: PartialRead | Callable[[], None], deadline: Deadline) -> bool:
        """Run one read, and return whether it finished. Record the reason if it did not."""
        part = work if isinstance(work, PartialRead) else None
        try:
            await (settle(work, deadline) if isinstance(work, PartialRead) else self.files.settle(work, deadline))
        except UnreachedError as error:
            self._over[part] = error.missing
        except TimeoutError:
            self._over[part] = self._late()
        else:
            return True
        # a Missing so far may only mean that a remote file was not fetched yet, so discard it
        self._nats = self._nats if isinstance(self._nats, Seen) else None
        self._symphony = self._symphony if isinstance(self._symphony, Seen) else None
        return False

    def _read_nats_config(self) -> None:
        instance = self.find_instance()
        self._instance = _NO_INSTANCE if instance is None else Seen(instance, self.node.place)
        self._paths = paths = NodePaths(
            self.node.directory,
            self.files,
            instance,
            self._storage_location,
            container=self.node.container,
            nats_config=self.node.nats_config,
            is_remote=self.node.host is not None,
        )
        self._nats = found = self._twice(self.node.nats_config, self._nats_config)
        config = found.value if isinstance(found, Seen) else None
        self._log_base = str(paths.base_of(config.log_file.value)) if config and config.log_file else ""
        resolver = config.resolver.directory if config and config.resolver else None
        configured = config.jetstream.store_dir if config and config.jetstream else None
        # a server without JetStream has no store, also where others left theirs in the temporary directory
        has_store = config is not None and config.jetstream is not None and config.jetstream.enabled
        accounts = _unresolved(config, "resolver.dir") or paths.accounts(resolver.value if resolver else None)
        storage = _unresolved(config, "jetstream.store_dir", "store_dir") or paths.storage(
            configured.value if configured else None, self.find_environment if has_store else None
        )
        self._accounts = (
            accounts if isinstance(accounts, Missing) else ResolverDirectory(accounts, self.read_token, self.files)
        )
        self._store = (
            storage
            if isinstance(storage, Missing)
            else StoreDirectory(storage / "jetstream", self.read_config, self.files)
        )

    def _read_symphony_config(self) -> None:
        self._symphony = self._twice(self.node.symphony_config, self._symphony_config)
        if isinstance(self.node.host, SshHost) or (self.node.host is None and not is_in_container_of_server()):
            # only a file that others may read costs more requests to its host
            self._may_be_public = may_be_public(self.node.symphony_config, self.files)
            if not self._may_be_public:
                self._read_access()

    def _read_access(self) -> None:
        if isinstance(self._symphony, Seen):
            store = self._store.path if isinstance(self._store, StoreDirectory) else None
            access = read_access(self.node.symphony_config, store, self.files)
            self._symphony = replace(self._symphony, value=replace(self._symphony.value, access=access))

    def _is_newer_than_instance(self) -> bool:
        written = self._symphony.value.written_at if isinstance(self._symphony, Seen) else None
        started = self._instance.value.started_at if isinstance(self._instance, Seen) else None
        return written is not None and started is not None and written > started

    def _find_kept_copy(self) -> None:
        """Note whether `fix` has replaced symphony.config, and kept the former file."""
        path = self.node.symphony_config
        names = self.files.list_directory(path.parent, _MAX_ENTRIES)
        if isinstance(self._symphony, Seen) and isinstance(names, Seen):
            was_repaired = any(name.startswith(f"{path.name}.before-") for name in names.value)
            self._symphony = replace(self._symphony, value=replace(self._symphony.value, was_repaired=was_repaired))

    def _storage_location(self) -> str:
        """Return the data directory that symphony.config names; nothing if it names none."""
        found = self.files.read_file(self.node.symphony_config, CONFIG_LIMIT)
        return symphony_config.storage_location(found.value) if isinstance(found, Seen) else ""

    def _read_certificates(self) -> None:
        if isinstance(self._nats, Seen):
            named = self._nats.value.certificate_files
            base = self._paths.base_of(named[0].path) if named else self.directory
            self._certificates = read_certificates(named, base, self.files)
            trust = read_route_trust(named, base, self.files)
            client = locate_client_tls(named, base, self.files)
            self._nats = replace(self._nats, value=replace(self._nats.value, route_trust=trust, client_tls=client))

    def _twice(self, path: Path, parse: Callable[[Path, bytes], Evidence[T]]) -> Evidence[T]:
        """Read and parse a configuration. Retry once if the file changed meanwhile.

        A file is briefly empty or short while it is being written.
        """
        for _ in range(2):
            data = self.files.read_file(path, CONFIG_LIMIT)
            try:
                found = parse(path, data.value) if isinstance(data, Seen) else data
            except FormatError as error:
                found = Missing.of(Reason.INVALID, str(path), str(error))
            if isinstance(found, Missing) and (found.is_absence or found.state is State.UNREADABLE):
                time.sleep(AGAIN)
            if self.files.read_file(path, CONFIG_LIMIT) == data:
                return found
        return Missing.of(Reason.CHANGING, str(path))

    def _read_unused_stores(self) -> None:
        used = self._store.path if isinstance(self._store, StoreDirectory) else None
        working = self._instance.value.working_directory if isinstance(self._instance, Seen) else ""
        is_apart = working not in {"", "/"} and self.files.resolve(Path(working)) != self._paths.root
        # a server that was started by hand works in any directory, such as the one that holds other nodes
        is_own = is_apart and isinstance(self._instance, Seen) and self._instance.value.unit
        folders = (self.directory, *((Path(working),) if is_own else ()))
        self._unused = tuple(each for folder in folders for each in unused_stores(folder, used, self.files))

    def _found_store(self, over: Missing) -> Evidence[Store]:
        if not isinstance(self._store, StoreDirectory):
            return self._store or over
        found = self._store.store(self._over.get(self._store, over))
        deleted = self._accounts.deleted if isinstance(self._accounts, ResolverDirectory) else ()
        if isinstance(found, Seen):
            store = replace(
                found.value, deleted_accounts=deleted, layout=self._layout, is_resolver_fixed=self._is_resolver_fixed
            )
            # without the owners and the layout, the checks of the store would pass unseen
            found = replace(found, value=store, lacking=found.lacking or self._unread_trees)
        if not self._unused:
            return found
        if isinstance(found, Missing):
            # the configured store does not exist yet, and the streams are in an unused one
            path = str(self._store.path)
            return Seen(Store(path, (), None, unused=self._unused, is_absent=True), path) if found.is_absence else found
        return replace(found, value=replace(found.value, unused=self._unused))

    def _symphony_config(self, path: Path, content: bytes) -> Evidence[SymphonyConfig]:
        parsed = symphony_config.parse(content, str(path), self.fingerprint)
        references = (*parsed.operators, *parsed.accounts)
        port = next(
            (
                each.value
                for each in parsed.settings
                if each.path == ("network", "uiport") and isinstance(each.value, int)
            ),
            None,
        )
        return Seen(
            SymphonyConfig(
                path=str(path),
                settings=tuple(
                    Setting(each.path, each.display, str(each.position), each.secret) for each in parsed.settings
                ),
                tokens=tuple(Located(token_of(each.value), each.where) for each in references),
                seeds=parsed.seeds,
                ui_port=port,
                written_at=self.files.written_at(path),
                host_names=tuple(
                    Located(name, each.where)
                    for each in parsed.accounts
                    for name in symphony_info.host_names(each.value.text)
                ),
            ),
            str(path),
        )

    def _nats_config(self, path: Path, content: bytes) -> Evidence[NatsConfig]:
        from symphony_doctor.formats.nats import config as nats_config  # noqa: PLC0415 - the grammar is built where there is a file
        from symphony_doctor.formats.nats.config.tree import unset_variables  # noqa: PLC0415
        from symphony_doctor.formats.nats.settings import nats_settings  # noqa: PLC0415
        from symphony_doctor.sources.node.startup import read_tls_files  # noqa: PLC0415

        read = partial(nats_config.parse, content, str(path), read_include=self._include, keep_unknown=True)
        tree = read(environment={})
        digest = nats_config.digest(tree)
        variable_keys = {key for key, _ in unset_variables(tree)}
        if nats_config.has_unknown(tree):
            tree = read(environment=self.find_environment())
        problems = [each for each in nats_config.problems(tree) if not each.warning]
        problems += self._start_problems(tree)
        if not tree.entries and tree.unread is None:
            return Missing.of(Reason.INVALID, str(path), f"{path} contains no settings of nats-server")
        config = nats_settings(
            tree,
            str(path),
            self.read_token,
            self._operator_file,
            self._show,
            (
                *(ConfigProblem(str(each.position), each.refusal) for each in nats_config.refusals(tree)),
                *(ConfigProblem(str(each.position), each.message, each.since, each.key) for each in problems),
            ),
        )
        if config.has_client_tls:
            config = replace(config, tls_files=read_tls_files(tree, self._locator(tree), self.files, self._user))
        # an unknown key can be a secret, and is masked only in the settings
        shown_keys = variable_keys.intersection(setting.key for setting in config.settings)
        config = replace(config, keys_with_variables=tuple(sorted(shown_keys)))
        return Seen(replace(config, digest=digest, written_at=self.files.written_at(path)), str(path))

    def _start_problems(self, tree: Map) -> Iterator[Problem]:
        """Yield why the server exits at its start although it can parse the file."""
        from symphony_doctor.formats.nats.config import start_problems  # noqa: PLC0415
        from symphony_doctor.sources.node.startup import file_problems, operators_of  # noqa: PLC0415

        yield from start_problems(tree, operators_of(tree, self._operator_text))
        yield from file_problems(tree, self._locator(tree), self.files, self._user)

    @property
    def _user(self) -> int | None:
        """Return the user that must be able to use the node's files; ``None`` if it is unknown."""
        if self.container is not None and self.container.is_unprivileged:
            # a container can map its users, but only the owner can read a private symphony.config
            entry = self.files.entry(self.node.symphony_config)
            return entry.user if entry is not None and not entry.mode & 0o044 else None
        return self._instance.value.user if isinstance(self._instance, Seen) else None

    def _locator(self, tree: Map) -> Callable[[str], Path | None]:
        """Return the function that finds the files which a nats.config names."""
        from symphony_doctor.sources.node.startup import is_of_another_machine  # noqa: PLC0415

        may_be_copy = self.node.host is None and self.container is None and not isinstance(self._instance, Seen)
        is_copy = may_be_copy and is_of_another_machine(tree, self.files)

        def locate(written: str) -> Path | None:
            path = Path(written)
            base = self._paths.base_of(written)
            if self.container is not None and base == self.directory:
                outside = self.container.outside(written, self.directory)
                return outside if isinstance(outside, Path) else None
            if not path.is_absolute() or self.files.exists(path):
                return base / path
            return self._paths.inside(path) if is_copy else path

        return locate

    def _include(self, path: str) -> bytes:
        found = self.files.read_file(path, CONFIG_LIMIT)
        if isinstance(found, Missing):
            # if this directory is a copy, a file outside it may simply not have been copied
            is_lost = found.is_absence and PurePath(path).is_relative_to(self.directory)
            raise FileNotFoundError(found.why) if is_lost else OSError(found.why)
        return found.value

    def _operator_file(self, written: str) -> Token | Flaw:
        found = self._operator_text(written)
        if found is None:
            return Flaw("unreadable", f"cannot find the operator file {written}")
        return self.read_token(found)

    def _operator_text(self, written: str) -> bytes | None:
        for path in (self._paths.base_of(written) / written, self.directory / PurePath(written).name):
            found = self.files.read_file(path, SMALL_LIMIT)
            if isinstance(found, Seen):
                return found.value
        return None

    def _show(self, path: tuple[str, ...], text: str, rule: Rule) -> tuple[str, bool]:
        """Return a value of nats.config for display, and whether it is secret.

        Harmless values stay, paths in the node become relative, and a JWT becomes its subject and digest. Any other
        value becomes a fingerprint.
        """
        if text.startswith("eyJ") and secret_values.is_public(text):
            token = self.read_token(text)
            return (
                f"JWT of {token.subject} ({token.digest[:12]})" if isinstance(token, Token) else "a damaged JWT"
            ), False
        inside = self._relative(text)
        if inside != text and rule is Shape.PATH:
            return inside, False  # a long path looks like a key, and this one exists
        return harmless.shown(rule, inside, self.fingerprint, names=path)

    def _relative(self, text: str) -> str:
        for base in {str(self.directory), str(self._paths.root)}:
            if text.startswith(base + os.sep):
                return text[len(base) + 1 :]
        may_be_copy = not isinstance(self.node.host, ContainerHost)
        inside = self._paths.inside(PurePath(text)) if text.startswith(os.sep) and may_be_copy else None
        return text if inside is None else str(inside.relative_to(self.directory))


def _unresolved(config: NatsConfig | None, *keys: str) -> Missing | None:
    """Return why a directory is unknown if an unresolved variable sets it. Unread includes rarely set one."""
    path = [tuple(key.split(".")) for key in keys]
    is_variable = config is not None and any(not each.is_block and each.path in path for each in config.unknown)
    return config.lacking(*keys) if config is not None and is_variable else None
