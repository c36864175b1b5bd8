"""The remedy for streams that the meta group does not know.

It is safe only if the result is compared with the former data, so `fix` applies it, and its steps are not printed.
"""

from __future__ import annotations

from symphony_doctor.api import Cluster, Doctor, Edit, Remedy, Risk, StreamKey, cannot_start, plural
from symphony_doctor.internal_api import lacks_jetstream, node_of

from ..common.wording import listing, verb
from .paths import storage_of


def prepare_start(cluster: Cluster, names: tuple[str, ...]) -> Remedy | None:
    """Return the edit of nats.config that the nodes ``names`` need before `fix` can save and restore their streams.

    A file with which no server starts is corrected first, else one without JetStream. ``None`` if no edit is needed.
    """
    nodes = [node_of(cluster, name) for name in names]
    unstartable_names = [node.name for node in nodes if cannot_start(node)]
    without_jetstream = [node for node in nodes if lacks_jetstream(node)]
    if unstartable_names:
        title = f"Correct nats.config on {listing(unstartable_names)}, because no server starts with it"
        edits = tuple(Edit(("nats.config",), node=name) for name in unstartable_names)
    elif without_jetstream:
        listed_nodes = listing([node.name for node in without_jetstream])
        title = f"Add a jetstream block to nats.config on {listed_nodes}, where JetStream is not enabled"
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
