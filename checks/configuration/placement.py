"""Settings that limit which nodes may hold the replicas of one stream."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    NatsConfig,
    Severity,
    Subject,
    check,
    replicas_wanted,
)
from symphony_doctor.internal_api import node_finding, require

from ..common.causes import IDENTITY
from ..common.wording import listing
from ..remedies.commands import edit


@check(
    "CF013",
    name="placement-tags",
    severity=Severity.ERROR,
    needs=(Kind.NATS_CONFIG,),
    explained_by=IDENTITY,
    compares=True,
)
def placement_tags(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The server tags of the nodes do not allow enough replicas.

    What it means: with jetstream.unique_tag, a server places the replicas of a stream only on nodes whose tags with
    this prefix differ. If there are fewer different tags than replicas, the server refuses to create or scale streams:
    'no suitable peers for placement, server tag not unique'.

    How it is seen: jetstream.unique_tag and server_tags in the nats.config of every node.

    What else it could be: nothing. Existing streams keep their replicas, so the problem shows only later.

    By hand: give each node a different tag with this prefix, or remove jetstream.unique_tag on all nodes. Then restart
    one node at a time.

    Verify: `nats kv add test --replicas 3` creates a bucket. Remove it with `nats kv del test`.
    """
    configs = yield from require(cluster, lambda node: node.configured("jetstream.unique_tag", "server_tags"))
    wanted = replicas_wanted(cluster.size)
    prefixes = {_prefix(seen.value) for seen in configs.values()}
    # the meta leader decides by its own setting: nodes that differ are reported by CF009
    if len(configs) < cluster.size or len(prefixes) != 1 or wanted == 1:
        return
    prefix = prefixes.pop()
    if not prefix:
        return
    tags = {node: _tag(seen.value, prefix) for node, seen in configs.items()}
    different = set(filter(None, tags.values()))
    if len(different) >= wanted:
        return
    names = tuple(sorted(tags))
    yield node_finding(
        title=f"Streams cannot have {wanted} replicas: too few different server tags with the prefix {prefix}",
        detail="With jetstream.unique_tag, each replica needs a node with another tag. New streams and buckets will be "
        "refused: 'server tag not unique'.",
        subject=Subject("setting", "nats.config/jetstream.unique_tag"),
        evidence=(
            EvidenceEntry(node, _where(configs[node].value), f"a tag of its own with {prefix}", tags[node] or "no tag")
            for node in names
        ),
        remedies=edit(
            "nats.config", names, f"give {listing(names)} different tags with the prefix {prefix} in server_tags"
        ),
    )


def _prefix(config: NatsConfig) -> str:
    """Return the prefix as the server compares it (opts.go)."""
    return next((each.shown.strip().lower() for each in config.settings if each.key == "jetstream.unique_tag"), "")


def _tag(config: NatsConfig, prefix: str) -> str:
    """Return the first tag of a node with the prefix; servers compare tags in lower case (jetstream_cluster.go)."""
    tags = (each.shown.strip().lower() for each in config.settings if each.path[0] == "server_tags")
    return next((tag for tag in tags if tag.startswith(prefix)), "")


def _where(config: NatsConfig) -> str:
    return next((each.where for each in config.settings if each.path[0] == "server_tags"), config.path)
