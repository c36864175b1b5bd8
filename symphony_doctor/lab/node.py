"""A node of the lab as it stands."""

from __future__ import annotations

from pathlib import Path
from typing import Self

from msgspec.structs import asdict

from symphony_doctor.lab.layout import NodeAddress
from symphony_doctor.lab.state import LabNodeState


class LabNode(NodeAddress, frozen=True, kw_only=True):
    """A node as it stands at the moment of asking."""

    directory: Path
    pid: int | None

    @property
    def client_url(self) -> str:
        """Where NATS clients connect."""
        return f"nats://{self.host}:{self.client_port}"

    @classmethod
    def of(cls, root: Path, state: LabNodeState) -> Self:
        """Look at a node of the lab in ``root``."""
        pid = state.process.pid if state.process is not None and state.process.alive else None
        return cls(**asdict(state.address), directory=root / state.address.name, pid=pid)
