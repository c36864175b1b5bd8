"""Remedy for a stream whose only copy is on a node that is down, so that its size is unknown."""

from __future__ import annotations

from symphony_doctor.api import Cluster, Remedy, Risk, Stream, plural, preflight_unmeasured, size_words

from ..common.wording import account_words, listing
from .scaling import set_replicas


def scale_if_small(cluster: Cluster, streams: list[Stream], replicas: int) -> dict[tuple[str, str], tuple[Remedy]]:
    """Return the command that adds replicas, with the size up to which they fit, by account and name of the stream."""
    down = {node.name for node in cluster.nodes if node.is_down}
    verdicts = preflight_unmeasured(cluster, ((each, replicas) for each in streams))
    found = {}
    for stream, verdict in zip(streams, verdicts, strict=False):
        use = verdict.change.stream
        if stream.state is not None or not use.nodes or not down.issuperset(use.nodes):
            continue
        commands = set_replicas(cluster, stream, verdict).commands
        if commands:
            title = (
                f"When {listing(use.nodes)} is up, check that `nats stream info` shows at most "
                f"{size_words(use.size or 0)}. Only then scale to {plural(replicas, 'replica')} by hand, as a user of "
                f"account {account_words(cluster, stream.account)}"
            )
            found[stream.account, stream.name] = (Remedy(title, commands, Risk.DISRUPTIVE),)
    return found
