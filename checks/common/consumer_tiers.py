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

    A consumer belongs to the tier of its own number of replicas, which is at most that of its stream. Some versions
    of the server count all consumers of the stream against every tier.

    A tier is the set of limits in the account's JWT for one replica count. An account without tiers has one set, with
    ``replicas`` 0, for all counts.
    """
    counts_all_tiers = _counts_all_tiers(cluster)
    by_stream_and_replicas = Counter(
        (consumer.stream, len(consumer.followers) + 1)
        for _, consumer in led_consumers(cluster)
        if consumer.account == account.key
    )
    counts = []
    for stream in streams:
        if stream.state is None:
            continue
        stream_replicas = stream.config.num_replicas
        in_lower_tiers = {
            replicas: by_stream_and_replicas[stream.name, replicas] for replicas in range(1, stream_replicas)
        }
        for tier in account.token.tiers:
            is_unlimited = tier.max_consumers <= 0
            if is_unlimited or tier.replicas > stream_replicas:
                continue
            account_has_tiers = bool(tier.replicas)
            if counts_all_tiers or not account_has_tiers:
                used = stream.state.consumers
            elif tier.replicas == stream_replicas:
                # the stream's own tier has all consumers that are not known to have fewer replicas
                used = stream.state.consumers - sum(in_lower_tiers.values())
            else:
                used = in_lower_tiers[tier.replicas]
            counts.append(ConsumerCount(stream, tier.replicas, used, tier.max_consumers, counts_all_tiers))
    return counts


def _counts_all_tiers(cluster: Cluster) -> bool:
    """Tell whether a server that can lead the meta group counts the consumers of all tiers together."""
    versions = [node.version.value for node in cluster.nodes if isinstance(node.version, Seen)]
    return any(version not in server_versions.COUNTS_CONSUMERS_BY_TIER for version in versions)
