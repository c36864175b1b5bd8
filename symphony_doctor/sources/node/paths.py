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
        self._nats_config = nats_config or directory / "nats.config"
        self._is_remote = is_remote
        self._directory = directory
        self._container = container
        self._files = files
        self._instance = instance
        self._find_location = find_location
        self.root = files.resolve(directory)
        """the directory of the configuration, without links"""
        working = (instance.working_directory if instance else "") or (container.working_directory if container else "")
        # services and containers work in / unless a directory is set
        self._working = PurePath(working) if working not in {"", "/"} else None

    def base_of(self, written: str) -> Path:
        """Return the directory that a path counts from. If it exists nowhere, its parent directory decides."""
        path = PurePath(written)
        if path.is_absolute():
            return self._directory
        bases = () if self._is_copy else map(self._here, self._bases())
        every = [*(each for each in bases if isinstance(each, Path)), self._directory]
        found = (base for wanted in (path, path.parent) for base in every if self._files.exists(base / wanted))
        return next(found, self._directory)

    def accounts(self, configured: str | None) -> Path | Missing:
        """Return the directory of the resolver."""
        return self._data(configured, ACCOUNTS)

    def storage(self, configured: str | None, environment: Callable[[], Mapping[str, str]] | None) -> Path | Missing:
        """Return the store_dir. ``environment`` is that of the server; ``None`` if it has no JetStream."""
        is_local_server = self._instance is not None and self._instance.is_running and not self._is_remote
        if configured is None and environment is not None and is_local_server and self._container is None:
            temporary = Path(environment().get("TMPDIR") or "/tmp")  # noqa: S108 - the server's default
            for each in (temporary / "nats", temporary):
                if self._is_directory(each / "jetstream"):
                    return each
        return self._data(configured, STORAGE)

    def inside(self, path: PurePath) -> Path | None:
        """Find an absolute path of the original machine in a copied directory, by its last components."""
        return next(filter(self._files.exists, in_copy(self._directory, path)), None)

    def _bases(self) -> Iterator[PurePath]:
        """Yield the working directory and the storage location, as the server sees them."""
        if self._working is not None:
            yield self._working
        location = self._find_location()
        if location.startswith("/") or (location and self._working is not None):
            yield (self._working or PurePath()) / location

    def _here(self, path: PurePath) -> Path | Missing | None:
        """Return where the doctor finds a path of the server."""
        if self._container is not None:
            return self._container.outside(str(path), self._directory)
        # the directory keeps the spelling in which it was given
        return self._directory if self._files.resolve(Path(path)) == self.root else Path(path)

    def _data(self, configured: str | None, usual: str) -> Path | Missing:
        path = PurePath(configured or usual)
        found = self._absolute(path, usual) if path.is_absolute() else self._relative(path)
        if found is not None:
            return found
        if has_data(self._directory, self._files) or not self._files.exists(self._nats_config):
            return self._directory / (usual if path.is_absolute() else path)
        return Missing.of(Reason.DATA_NOT_FOUND, str(self._directory), str(path))

    def _relative(self, path: PurePath) -> Path | Missing | None:
        """Return the directory that exists, else where the server would create it; ``None`` if that is unknown."""
        own = self._container.outside(str(path), self._directory) if self._container is not None else None
        own = own or self._directory / path
        if self._is_copy and self._is_directory(self._directory / path):
            return own
        expected: Path | Missing | None = None
        for base in self._bases():
            here = self._here(base)
            found = self._here(base / path) if self._container is not None else here
            if isinstance(found, Path) and self._container is None:
                found /= path
            if isinstance(found, Path) and self._is_directory(found):
                return found
            if expected is None and (base is self._working or (isinstance(here, Path) and self._is_directory(here))):
                expected = found
        if isinstance(own, Path) and self._is_directory(own):
            return own
        return expected or (own if self._container is not None else None)

    def _absolute(self, path: PurePath, usual: str) -> Path | Missing | None:
        """Return an absolute path. A copied directory has it inside, by its last components."""
        if self._container is not None:
            return self._container.outside(str(path), self._directory)
        exists = self._is_directory(Path(path))
        if self._instance is not None or (exists and self._is_own(Path(path))):
            return Path(path)
        inside = self.inside(path)
        if inside is not None and self._is_directory(inside):
            return inside
        return (
            Path(path) if exists else self._directory / usual if self._is_directory(self._directory / usual) else None
        )

    @property
    def _is_copy(self) -> bool:
        """Tell whether the directory may be a copy, whose storage location is that of its origin."""
        return self._instance is None and self._container is None

    def _is_own(self, path: Path) -> bool:
        """Tell whether an absolute path is inside this very directory, not in the origin of a copy."""
        is_inside = self._files.resolve(path).is_relative_to(self.root)
        return is_inside or not self._is_directory(self._directory / path.name)

    def _is_directory(self, path: Path) -> bool:
        return self._files.kind(path) == "directory"
