"""Locations of the files and directories that nats.config names.

A relative path counts from the server's working directory, else from the storage location in symphony.config, else from
the directory of the configuration. The first of these in which it exists is used.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from pathlib import Path, PurePath
from typing import Final

from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.instance import Instance
from symphony_doctor.sources.discovery.container import Container
from symphony_doctor.sources.files.file_system import FileSystem

ACCOUNTS: Final = "accounts"
STORAGE: Final = "storage"


def has_data(directory: Path, files: FileSystem) -> bool:
    """Tell whether a directory has the account JWTs or the store of a node, under their usual names."""
    kinds = [files.kind(directory / name) for name in (ACCOUNTS, STORAGE)]
    return "directory" in kinds


def in_copy(directory: Path, path: PurePath) -> list[Path]:
    """Return where a copied directory may have an absolute path of another machine, the longest match first."""
    return [directory.joinpath(*path.parts[-count:]) for count in range(min(len(path.parts) - 1, 8), 0, -1)]


class NodePaths:
    """The paths of one node. ``find_location`` returns the storage location, and is called only where it is needed."""

    def __init__(
        self,
        directory: Path,
        files: FileSystem,
        instance: Instance | None,
        find_location: Callable[[], str],
        *,
        container: Container | None = None,
        nats_config: Path | None = None,
        is_remote: bool = False,
    ) -> None:
        """Store where the node is. Without an ``instance`` or a ``container``, the directory may be a copy."""
        self._nats_config = nats_config or directory / "nats.config"
        self._is_remote = is_remote
        self._directory = directory
        self._container = container
        self._files = files
        self._instance = instance
        self._find_location = find_location
        self.root = files.resolve(directory)
        """the directory of the configuration, without links"""
        working = instance.working_directory if instance else ""
        if not working and container:
            working = container.working_directory
        # services and containers work in / unless a directory is set
        self._working_directory = PurePath(working) if working not in {"", "/"} else None

    def base_of(self, written: str) -> Path:
        """Return the directory from which a path in nats.config counts.

        This is the first candidate in which the path exists, else the first in which its parent exists, else the
        directory of the node.
        """
        path = PurePath(written)
        if path.is_absolute():
            return self._directory
        # The candidates are the server's working directory and storage location, and then the node's directory. A copy
        # of a node skips the first two, because it still names those of the original.
        server_bases = () if self._may_be_copy else map(self._reachable_path, self._server_bases())
        candidates = [base for base in server_bases if isinstance(base, Path)]
        candidates.append(self._directory)
        for searched_path in (path, path.parent):
            for base in candidates:
                if self._files.exists(base / searched_path):
                    return base
        return self._directory

    def accounts(self, configured: str | None) -> Path | Missing:
        """Return the directory of the resolver."""
        return self._data_directory(configured, ACCOUNTS)

    def storage(self, configured: str | None, environment: Callable[[], Mapping[str, str]] | None) -> Path | Missing:
        """Return the store_dir, or why it cannot be found.

        ``environment`` returns the variables of the server, and is ``None`` if the server has no JetStream. A server
        without a configured store_dir has its store in the temporary directory.
        """
        is_local_server = self._instance is not None and self._instance.is_running and not self._is_remote
        if configured is None and environment is not None and is_local_server and self._container is None:
            temporary = Path(environment().get("TMPDIR") or "/tmp")  # noqa: S108 - the server's default
            for default_directory in (temporary / "nats", temporary):
                if self._is_directory(default_directory / "jetstream"):
                    return default_directory
        return self._data_directory(configured, STORAGE)

    def inside(self, path: PurePath) -> Path | None:
        """Find an absolute path of the original machine in a copied directory, by its last components."""
        return next(filter(self._files.exists, in_copy(self._directory, path)), None)

    def _server_bases(self) -> Iterator[PurePath]:
        """Yield the working directory and the storage location, as the server sees them."""
        if self._working_directory is not None:
            yield self._working_directory
        location = self._find_location()
        if location.startswith("/") or (location and self._working_directory is not None):
            yield (self._working_directory or PurePath()) / location

    def _reachable_path(self, path: PurePath) -> Path | Missing | None:
        """Return where the doctor finds a path of the server."""
        if self._container is not None:
            return self._container.outside(str(path), self._directory)
        # the directory keeps the spelling in which it was given
        return self._directory if self._files.resolve(Path(path)) == self.root else Path(path)

    def _data_directory(self, configured: str | None, usual: str) -> Path | Missing:
        """Find the directory of the resolver or the store. ``usual`` is its name if nats.config has no path for it."""
        path = PurePath(configured or usual)
        directory = self._find_absolute(path, usual) if path.is_absolute() else self._find_relative(path)
        if directory is not None:
            return directory
        has_only_config = not has_data(self._directory, self._files) and self._files.exists(self._nats_config)
        if has_only_config:
            return Missing.of(Reason.DATA_NOT_FOUND, str(self._directory), str(path))
        return self._directory / (usual if path.is_absolute() else path)

    def _find_relative(self, path: PurePath) -> Path | Missing | None:
        """Find a data directory that nats.config names by a relative path.

        The server's working directory and its storage location are searched first, then the directory of the node. If
        the path exists in none, return where the server would create it, or ``None`` if that is unknown.
        """
        in_node = self._in_node_directory(path)
        if self._may_be_copy and self._is_directory(self._directory / path):
            # a copied configuration still names the storage location of the original node, so the copy's own data wins
            return in_node

        place_to_create: Path | Missing | None = None
        for base in self._server_bases():
            reachable_base = self._reachable_path(base)
            candidate = self._reachable_below(base, reachable_base, path)
            if self._is_directory(candidate):
                return candidate
            if place_to_create is None and self._would_create_below(base, reachable_base):
                place_to_create = candidate
        if self._is_directory(in_node):
            return in_node
        if place_to_create:
            return place_to_create
        return in_node if self._container is not None else None

    def _in_node_directory(self, path: PurePath) -> Path | Missing:
        """Return a relative path below the node's directory, or in the volume that a container has mounted for it."""
        mounted_path = self._container.outside(str(path), self._directory) if self._container is not None else None
        return mounted_path or self._directory / path

    def _would_create_below(self, base: PurePath, reachable_base: Path | Missing | None) -> bool:
        """Tell whether the server could create a missing data directory below ``base``.

        It does so in its working directory, or else in a base that exists. ``reachable_base`` is where the doctor
        finds ``base``.
        """
        return base is self._working_directory or self._is_directory(reachable_base)

    def _reachable_below(
        self, base: PurePath, reachable_base: Path | Missing | None, path: PurePath
    ) -> Path | Missing | None:
        """Return where the doctor finds a relative ``path`` below the server's directory ``base``.

        ``reachable_base`` is where the doctor finds ``base`` itself. In a container, the whole path is translated,
        because a volume can be mounted below ``base``.
        """
        if self._container is not None:
            return self._reachable_path(base / path)
        return reachable_base / path if isinstance(reachable_base, Path) else reachable_base

    def _find_absolute(self, path: PurePath, usual: str) -> Path | Missing | None:
        """Find a data directory that nats.config names by an absolute path; ``None`` if it is not found.

        The path of a node with a unit or a process is taken as it is. Any other node may be a copy from another
        machine, which has the data inside its own directory: under the end of the path, or under the ``usual`` name.
        """
        if self._container is not None:
            return self._container.outside(str(path), self._directory)
        exists = self._is_directory(Path(path))
        if self._instance is not None or (exists and self._belongs_to_node(Path(path))):
            return Path(path)
        copied_path = self.inside(path)
        if self._is_directory(copied_path):
            return copied_path
        if exists:
            return Path(path)
        usual_path = self._directory / usual
        return usual_path if self._is_directory(usual_path) else None

    @property
    def _may_be_copy(self) -> bool:
        """Tell whether the directory may be a copy, whose storage location is that of its origin."""
        return self._instance is None and self._container is None

    def _belongs_to_node(self, path: Path) -> bool:
        """Tell whether an absolute path is inside this very directory, not in the origin of a copy."""
        is_inside = self._files.resolve(path).is_relative_to(self.root)
        return is_inside or not self._is_directory(self._directory / path.name)

    def _is_directory(self, path: Path | Missing | None) -> bool:
        return isinstance(path, Path) and self._files.kind(path) == "directory"
