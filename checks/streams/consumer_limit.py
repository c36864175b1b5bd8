"""The limit of consumers that the servers apply to a stream without one."""

from __future__ import annotations

from typing import NamedTuple

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Node,
    Remedy,
    Severity,
    Stream,
    check,
)
from symphony_doctor.internal_api import (
    describe_consumer_count,
    edit_stream,
    effective,
    gaps_of,
    has_consumer_limit,
    node_finding,
)

from ..common.causes import DIVIDED
from ..common.streams import subject_of
from ..common.wording import login
from ..remedies.requests import with_request


@check(
    "CO008", name="consumer-limit", severity=Severity.ERROR, needs=(Kind.SERVER, Kind.JETSTREAM), explained_by=DIVIDED
)
def consumer_limit(cluster: Cluster, *, most_percent: float = 90.0) -> Iterator[Finding | Gap]:
    """A stream has as many consumers as the servers allow by default, or nearly.

    What it means: new consumers and watchers fail with 'maximum consumers limit reached', err_code 10026. Existing ones
    work. From 2.15 on, the default is 1,000 for a stream whose own limit and whose account's limit are not positive.

    How it is seen: default_max_consumers of the servers (VARZ), and the consumers on all of them (JSZ). The lowest
    limit counts, because each server can become the meta leader. From most_percent on it is a warning. AC007 reports
    the limit of an account.

    What else it could be: clients that leave consumers behind. CO003 reports those.

    By hand: set max_consumers of the stream to a positive number. Or raise jetstream.limits.default_max_consumers on
    all nodes.

    Verify: `nats stream info STREAM` shows the maximum and the number of consumers.
    """
    yield from gaps_of(cluster, Kind.SERVER, Kind.JETSTREAM)
    lowest = _lowest_default_limit(cluster)
    if lowest is None:
        return
    warning_threshold = most_percent * lowest.max_consumers / 100
    for stream in cluster.streams:
        # the default applies only if neither the stream nor its account has a limit of its own
        if stream.state and stream.state.consumers >= warning_threshold and not has_consumer_limit(cluster, stream):
            yield _finding(cluster, stream, stream.state.consumers, lowest)


def _lowest_default_limit(cluster: Cluster) -> _DefaultLimit | None:
    """Return the lowest positive default_max_consumers of any server; ``None`` if no server has one.

    The lowest limit counts because each server can become the meta leader, which then applies its own limit.
    """
    defaults = []
    for node in cluster.nodes:
        setting = effective.effective_settings(node).get(effective.DEFAULT_MAX_CONSUMERS)
        if setting is not None and int(setting.value) > 0:
            defaults.append(_DefaultLimit(int(setting.value), node, setting))
    return min(defaults, key=lambda default: default.max_consumers, default=None)


class _DefaultLimit(NamedTuple):
    """The value of default_max_consumers on a node, and the setting that it comes from."""

    max_consumers: int
    node: Node
    setting: effective.EffectiveSetting


def _finding(cluster: Cluster, stream: Stream, count: int, default: _DefaultLimit) -> Finding:
    """Return the finding that a stream's ``count`` of consumers has reached the default limit; a warning if only near.

    The remedy gives the stream a limit of its own, twice as high.
    """
    limit, node, setting = default
    is_reached = count >= limit
    new_consumers = "New consumers" if is_reached else "At the limit, new consumers"
    origin = "" if setting.origin is effective.SettingOrigin.UNKNOWN else f" It comes from {setting.origin.value}."
    new_limit = 2 * max(count, limit)
    remedy = Remedy(
        f"Set max_consumers of the stream to {new_limit:,}; -1 does not help",
        # `kv edit` has no such option
        (edit_stream(stream.name, stream.config, "--max-consumers", new_limit, bucket_option=""),),
        preconditions=(login(cluster, stream.account),),
    )
    return node_finding(
        title=f"Stream {stream.name} has {describe_consumer_count(cluster, stream)} consumers; "
        f"the default limit is {limit:,}",
        detail=f"{new_consumers} will fail with err_code 10026. "
        f"Neither the stream nor its account sets a limit, so default_max_consumers applies.{origin}",
        subject=subject_of(stream),
        evidence=EvidenceEntry(node.name, node.server.where, f"fewer than default_max_consumers {limit}", str(count)),
        # this adds the stream update that `fix` sends in place of the command
        remedies=with_request(remedy, "update", stream, max_consumers=new_limit),
        # ``None`` keeps the severity of the check, an error
        severity=None if is_reached else Severity.WARNING,
        decision="Decide whether the stream needs so many consumers",
        from_settings=(setting.key,),
    )
