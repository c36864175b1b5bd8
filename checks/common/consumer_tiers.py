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
    """Count the consumers of each stream against each limited tier that a new consumer of the stream can select.

    A tier is the set of limits in the account's JWT for one replica count. An account without tiers has one set, with
    ``replicas`` 0, for all counts. A consumer belongs to the tier of its own number of replicas, which is at most that
    of its stream. Some versions of the server count all consumers of the stream against every tier.
    """
    counts_all_tiers = _counts_all_tiers(cluster)
    by_stream_and_replicas = _count_by_stream_and_replicas(cluster, account)
    counts = []
    for stream in streams:
        if stream.state is None:
            continue
        stream_replicas = stream.config.num_replicas
        # a consumer has as many replicas as its stream, unless it is known to have fewer
        by_replicas = {
            replicas: by_stream_and_replicas[stream.name, replicas] for replicas in range(1, stream_replicas)
        }
        by_replicas[stream_replicas] = stream.state.consumers - sum(by_replicas.values())
        for tier in account.token.tiers:
            is_unlimited = tier.max_consumers <= 0
            if is_unlimited or tier.replicas > stream_replicas:
                continue
            counts_every_consumer = counts_all_tiers or tier.replicas == 0
            used = stream.state.consumers if counts_every_consumer else by_replicas[tier.replicas]
            counts.append(ConsumerCount(stream, tier.replicas, used, tier.max_consumers, counts_all_tiers))
    return counts


def _count_by_stream_and_replicas(cluster: Cluster, account: Account) -> Counter[tuple[str, int]]:
    """Count the consumers of an account that have a leader, by the name of their stream and their own replica count."""
    return Counter(
        (consumer.stream, len(consumer.followers) + 1)
        for _, consumer in led_consumers(cluster)
        if consumer.account == account.key
    )


def _counts_all_tiers(cluster: Cluster) -> bool:
    """Tell whether a server that can lead the meta group counts the consumers of all tiers together."""
    versions = [node.version.value for node in cluster.nodes if isinstance(node.version, Seen)]
    return any(version not in server_versions.COUNTS_CONSUMERS_BY_TIER for version in versions)
