"""The consumers of a stream, counted against the tiers of its account as the server counts them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from msgspec import Struct
from symphony_doctor.api import Account, Cluster, Seen, Stream
from symphony_doctor.internal_api import server_versions

from .consumers import led_consumers


class ConsumerCount(Struct, frozen=True):
    """The consumers of a stream that count against the limit of a tier. ``replicas`` is 0 without tiers."""

    stream: Stream
    replicas: int
    used: int
    limit: int
    counts_all_tiers: bool

    @property
    def tier_name(self) -> str:
        """Return the name of the tier in the account's JWT."""
        return f"R{self.replicas}"

    @property
    def is_own_tier(self) -> bool:
        """Tell whether this limit applies to consumers with as many replicas as their stream."""
        return self.replicas in {0, self.stream.config.num_replicas}


def consumer_counts(cluster: Cluster, account: Account, streams: Sequence[Stream]) -> list[ConsumerCount]:
    """Return a count for each stream and each limited tier that a new consumer of the stream can select."""
    counts_all_tiers = _counts_all_tiers(cluster)
    listed = Counter(
        (consumer.stream, len(consumer.followers) + 1)
        for _, consumer in led_consumers(cluster)
        if consumer.account == account.key
    )
    counts = []
    for stream in streams:
        if stream.state is None:
            continue
        own = stream.config.num_replicas
        smaller = {replicas: listed[stream.name, replicas] for replicas in range(1, own)}
        for tier in account.token.tiers:
            if tier.max_consumers <= 0 or tier.replicas > own:
                continue
            used = stream.state.consumers
            if tier.replicas and not counts_all_tiers:
                used = used - sum(smaller.values()) if tier.replicas == own else smaller[tier.replicas]
            counts.append(ConsumerCount(stream, tier.replicas, used, tier.max_consumers, counts_all_tiers))
    return counts


def _counts_all_tiers(cluster: Cluster) -> bool:
    """Tell whether a server that can lead the meta group counts the consumers of all tiers together."""
    versions = [node.version.value for node in cluster.nodes if isinstance(node.version, Seen)]
    return any(version not in server_versions.COUNTS_CONSUMERS_BY_TIER for version in versions)
