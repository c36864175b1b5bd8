"""The defaults that a series of nats-server has introduced, and what exceeds them in a cluster.

They come from the constants and from ``setBaselineOptions`` in the source of 2.10.26 to 2.15.2. Limits on rates, such
as ``max_buffered_msgs`` of 2.11, and on features that an older series lacks, are not listed: no stream exceeds them
at rest.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from msgspec import Struct

from symphony_doctor.model import retention
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.effective import DEFAULT_MAX_CONSUMERS
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import Stream
from symphony_doctor.model.lookup import account_name, describe_consumer_count, logged_errors
from symphony_doctor.model.server_versions import DEFAULT_CONSUMER_LIMIT, STRICT_REQUESTS, Versions
from symphony_doctor.model.words import first_few

CONSUMERS_PER_STREAM: Final = 1000
"""``JSDefaultMaxConsumersPerStream`` in jetstream_api.go."""


class VersionDefault(Struct, frozen=True):
    """A default of the setting ``key`` in some ``versions``. ``exceeded_by`` describes the streams or accounts."""

    versions: Versions
    key: str
    effect: str
    advice: str
    exceeded_by: Callable[[Cluster], Iterator[str]]


class UpgradeRisk(Struct, frozen=True):
    """A default that some ``nodes`` do not have yet, with the streams or accounts that exceed it."""

    default: VersionDefault
    nodes: tuple[str, ...]
    affected: tuple[str, ...]

    @property
    def title(self) -> str:
        """Return what the upgrade changes."""
        return f"From {self.default.versions.since[0]} on, {self.default.effect}"

    @property
    def detail(self) -> str:
        """Return a sentence that names the affected streams or accounts."""
        return f"This affects {first_few(self.affected, 10)}."


def has_consumer_limit(cluster: Cluster, stream: Stream) -> bool:
    """Tell whether a stream or its account has a positive limit of consumers. Only that replaces the default."""
    account = cluster.account(stream.account)
    tiers = account.token.tiers if account is not None else ()
    has_account_limit = any(
        tier.max_consumers > 0 for tier in tiers if tier.replicas in {0, stream.config.num_replicas}
    )
    return has_account_limit or retention.number(stream.config, "max_consumers") > 0


def _streams_with_many_consumers(cluster: Cluster) -> Iterator[str]:
    """Describe each stream that has no limit of consumers, and already has as many as the default limit allows."""
    for stream in cluster.streams:
        if stream.state and stream.state.consumers >= CONSUMERS_PER_STREAM and not has_consumer_limit(cluster, stream):
            account = stream.account_name or stream.account
            yield f"stream {stream.name} of account {account} ({describe_consumer_count(cluster, stream)} consumers)"


def _accounts_with_unknown_fields(cluster: Cluster) -> Iterator[str]:
    """Yield the accounts whose requests 2.11 has logged as invalid, and has accepted."""
    for node in cluster.nodes:
        for line in logged_errors(node):
            if line.request_flaw == "field" and line.account:
                yield f"account {account_name(cluster, line.account) or line.account}"


VERSION_DEFAULTS: Final = (
    VersionDefault(
        STRICT_REQUESTS,
        "jetstream.strict",
        "the servers refuse JetStream requests with unknown fields",
        "Correct these clients first, or set strict to false in the jetstream block",
        _accounts_with_unknown_fields,
    ),
    VersionDefault(
        DEFAULT_CONSUMER_LIMIT,
        DEFAULT_MAX_CONSUMERS,
        f"a stream without a limit gets no more than {CONSUMERS_PER_STREAM:,} consumers",
        "Set max_consumers of the stream to a higher number first; -1 does not help. If the servers refuse that "
        "change, as 2.11 does, set a limit of consumers in the JWT of the account",
        _streams_with_many_consumers,
    ),
)


def upgrade_risks(cluster: Cluster) -> Iterator[UpgradeRisk]:
    """Yield the defaults of newer series that streams or accounts exceed now."""
    for default in VERSION_DEFAULTS:
        older_nodes = tuple(node.name for node in cluster.nodes if _would_get(node, default))
        if not older_nodes:
            continue
        affected = tuple(dict.fromkeys(default.exceeded_by(cluster)))
        if affected:
            yield UpgradeRisk(default, older_nodes, affected)


def _would_get(node: Node, default: VersionDefault) -> bool:
    """Tell whether a node runs an older series, and has no known setting that replaces the default."""
    if not isinstance(node.version, Seen) or node.version.value in default.versions:
        return False
    settings = node.nats_config.value.settings if isinstance(node.nats_config, Seen) else ()
    return all(setting.key != default.key for setting in settings)
