"""lab.json: what a lab consists of and which processes are its own."""

from __future__ import annotations

from pathlib import Path
from typing import TypeVar

import msgspec
from msgspec import Struct, field

from symphony_doctor.formats.position import NOT_JSON
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.identity import AccountKeys, LabIdentity
from symphony_doctor.lab.layout import NodeAddress, write_private
from symphony_doctor.lab.processes import LabProcess

T = TypeVar("T")

STATE_FILE = "lab.json"
CREDENTIALS = "credentials"
_KEYS_FILE = "keys.json"


class LabNodeState(Struct):
    """A node of a lab, as it is now."""

    address: NodeAddress
    process: LabProcess | None = None
    # Given to the server on its command line: they win over nats.config, which stays as it is.
    arguments: tuple[str, ...] = ()
    in_setup: bool = False
    # Another nats-server than the lab's: a cluster in the middle of an upgrade.
    server: str | None = None
    # Says of itself that its messaging is not healthy.
    degraded: bool = False
    # The version of Symphony and the NATS address that it reports; None for the usual ones.
    version: str | None = None
    advertised: str | None = None


class LabState(Struct):
    """All that is needed to go on with a lab from another process."""

    server: str
    detached: bool
    nodes: list[LabNodeState]
    helpers: list[LabProcess] = field(default_factory=list)
    tls: bool = False
    # What the cluster information service says; None for what is right.
    reported_replicas: int | None = field(default=None, name="told_replicas")  # its key in existing state files

    def save(self, root: Path) -> None:
        """Write it to its file."""
        _write(root / STATE_FILE, self)


class LabKeys(Struct):
    """The secrets of a lab."""

    identity: LabIdentity
    users: list[AccountKeys]

    def save(self, root: Path) -> None:
        """Write them where only the owner reads them."""
        _write(root / CREDENTIALS / _KEYS_FILE, self)


def load_state(root: Path) -> LabState:
    """Read lab.json."""
    return _read(root / STATE_FILE, LabState, "the state")


def load_keys(root: Path) -> LabKeys:
    """Read the secrets."""
    return _read(root / CREDENTIALS / _KEYS_FILE, LabKeys, "the keys")


def _write(path: Path, value: LabState | LabKeys) -> None:
    write_private(path, msgspec.json.format(msgspec.json.encode(value), indent=2).decode() + "\n")


def _read(path: Path, kind: type[T], what: str) -> T:
    """Decode a JSON file of a lab. Raises ``LabError``, whose message calls the content ``what``."""
    try:
        return msgspec.json.decode(path.read_bytes(), type=kind)
    except FileNotFoundError:
        raise LabError(f"{path}: no lab found") from None
    except OSError as error:
        raise LabError(f"{path}: {(error.strerror or 'cannot be read').lower()}") from None
    except NOT_JSON:
        raise LabError(f"{path} does not contain {what} of a lab") from None
