"""The ``ActionIO`` for an undo that nobody has asked for: it refuses what could delete messages.

Clients write between a step and its undo, so the former state of a stream or a store can lack acknowledged messages.
"""

from __future__ import annotations

from pathlib import PurePosixPath
from typing import Any, Final

import msgspec
from msgspec.structs import asdict

from symphony_doctor.changes.jetstream.client import encode
from symphony_doctor.changes.jetstream.requests import require_no_deletion
from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.changes.repairs.step_io import StepIO, StepNode
from symphony_doctor.changes.session.server_resources import node_at, store_of
from symphony_doctor.model.action import RepairRefused
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.safety.gate import AcceptedRisks, RefusalKind

_UPDATE: Final = "$JS.API.STREAM.UPDATE."
_DELETIONS: Final = tuple(
    f"$JS.API.{request}"
    for request in (
        "STREAM.DELETE",
        "STREAM.PURGE",
        "STREAM.MSG.DELETE",
        "STREAM.PEER.REMOVE",
        "SERVER.REMOVE",
        "CONSUMER.DELETE",
        "ACCOUNT.PURGE",
    )
)

_RISKS_OF_STOP: Final = AcceptedRisks(
    pauses=True,
    unknown=True,
    down=True,
    planned=frozenset({RefusalKind.CONFIGURATION, RefusalKind.CERTIFICATE, RefusalKind.EDIT}),
)
"""The refusals for a node's present files do not count, because the undo replaces these."""


def may_hold_messages(cluster: Cluster, shell: NodeShell, path: str) -> bool:
    """Tell whether a path on a node is a store, is inside one, or contains one. True if its store is unknown."""
    node = node_at(cluster, shell)
    store = store_of(shell, node) if node is not None else ""
    return not store or "jetstream" in PurePosixPath(path).parts or PurePosixPath(store).is_relative_to(path)


class _NodeKeepingStore(StepNode, frozen=True, kw_only=True):
    cluster: Cluster

    async def put_back(self, path: str, kept: str, *, is_new: bool) -> None:
        """Restore the backup ``kept`` to ``path``, unless that replaces a store."""
        if may_hold_messages(self.cluster, self, path):
            raise RepairRefused(f"{path} on {self.name} can have newer messages than {kept}")
        await super().put_back(path, kept, is_new=is_new)


class LosslessIO(StepIO):
    """Raises ``RepairRefused`` for a request, a restore or a stop that can lose messages."""

    def node(self, name: str) -> StepNode:
        """Return the files and the service of a node."""
        return _NodeKeepingStore(**asdict(super().node(name)), cluster=self.cluster)

    async def change(self, subject: str, body: object) -> dict[str, Any]:
        """Send a request that changes something, unless it can delete messages."""
        if subject.startswith(_DELETIONS):
            raise RepairRefused(f"{subject} can delete messages")
        if subject.startswith(_UPDATE):
            info = await self.client.stream(subject.removeprefix(_UPDATE))
            former_settings = msgspec.json.decode(encode(body), type=dict[str, Any])
            require_no_deletion(info, former_settings)
            for key in ("retention", "num_replicas"):
                if former_settings.get(key) != info.config.get(key):
                    raise RepairRefused(f"a change of {key} can delete messages")
        return await super().change(subject, body)

    async def _stop(self, name: str) -> None:
        """Stop a node if the others keep the quorum, and no data is only in its memory."""
        await self._change.stop([self.node(name)], _RISKS_OF_STOP)
        self._stopped.add(name)
