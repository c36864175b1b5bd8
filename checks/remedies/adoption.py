"""The remedy for streams that the meta group does not know. It is only safe with a comparison, so it is not printed."""

from __future__ import annotations

from symphony_doctor.api import Cluster, Doctor, Edit, Remedy, Risk, StreamKey, cannot_start, plural
from symphony_doctor.internal_api import lacks_jetstream, node_of

from ..common.wording import listing, verb
from .paths import storage_of


def prepare_start(cluster: Cluster, names: tuple[str, ...]) -> Remedy | None:
    """Return the edit without which the nodes ``names`` could not start and take their streams back; else ``None``."""
    nodes = [node_of(cluster, name) for name in names]
    if unfit := [node.name for node in nodes if cannot_start(node)]:
        title = f"Correct nats.config on {listing(unfit)}, because no server starts with it"
        edits = tuple(Edit(("nats.config",), node=name) for name in unfit)
    elif without_jetstream := [node for node in nodes if lacks_jetstream(node)]:
        unfit = [node.name for node in without_jetstream]
        title = f"Add a jetstream block to nats.config on {listing(unfit)}, where JetStream is not enabled"
        edits = tuple(
            Edit(("nats.config",), node=node.name, heading=f"Enable JetStream with store_dir {storage_of(node)}")
            for node in without_jetstream
        )
    else:
        return None
    return Remedy(
        title, edits, follow_ups=("Do not restart or reload: run `fix`, which can then save and restore the streams",)
    )


def adopt(names: tuple[str, ...], streams: tuple[StreamKey, ...]) -> Remedy:
    """Return the remedy with which `fix` keeps the streams of the nodes ``names``, and restores them."""
    return Remedy(
        f"Save {plural(len(streams), 'stream')} of {listing(names)} in a restore point, start the cluster, and restore "
        f"{verb(len(streams), 'it', 'them')} with the consumers",
        (Doctor("fix", ("--select", "DL001,DL009", "--restart", "--system-key", "--temporary-keys")),),
        Risk.DISRUPTIVE,
        action="stream.adopt",
        # the same command continues after an interruption
        brings=("DL009",),
    )
