"""Settings that limit which nodes may hold the replicas of one stream."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Mapping,
    NatsConfig,
    Seen,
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
    replicas = replicas_wanted(cluster.size)
    are_all_files_read = len(configs) >= cluster.size
    if not are_all_files_read or replicas == 1:
        return
    prefix = _agreed_tag_prefix(configs)
    if not prefix:
        return
    tag_by_node = {name: _tag_with_prefix(config.value, prefix) for name, config in configs.items()}
    distinct_tags = {tag for tag in tag_by_node.values() if tag}
    if len(distinct_tags) < replicas:
        yield _too_few_tags_finding(configs, tag_by_node, prefix, replicas)


def _agreed_tag_prefix(configs: Mapping[str, Seen[NatsConfig]]) -> str:
    """Return the jetstream.unique_tag that all nodes have; an empty string if it is not set, or if the nodes differ.

    Without unique_tag, tags do not restrict the placement. If the nodes differ, the setting of the meta leader
    decides, and check CF009 reports the difference.
    """
    prefixes = {_unique_tag_prefix(config.value) for config in configs.values()}
    return prefixes.pop() if len(prefixes) == 1 else ""


def _too_few_tags_finding(
    configs: Mapping[str, Seen[NatsConfig]], tag_by_node: dict[str, str], prefix: str, replicas: int
) -> Finding:
    """Return the finding that the nodes have fewer different tags with the ``prefix`` than a stream has replicas."""
    names = tuple(sorted(tag_by_node))
    expected = f"a tag of its own with {prefix}"
    change = f"give {listing(names)} different tags with the prefix {prefix} in server_tags"
    return node_finding(
        title=f"Streams cannot have {replicas} replicas: too few different server tags with the prefix {prefix}",
        detail="With jetstream.unique_tag, each replica needs a node with another tag. New streams and buckets will be "
        "refused: 'server tag not unique'.",
        subject=Subject("setting", "nats.config/jetstream.unique_tag"),
        evidence=(
            EvidenceEntry(name, _place_of_tags(configs[name].value), expected, tag_by_node[name] or "no tag")
            for name in names
        ),
        remedies=edit("nats.config", names, change),
    )


def _unique_tag_prefix(config: NatsConfig) -> str:
    """Return jetstream.unique_tag in the form in which the server compares it (opts.go), or an empty string."""
    return next(
        (setting.shown.strip().lower() for setting in config.settings if setting.key == "jetstream.unique_tag"), ""
    )


def _tag_with_prefix(config: NatsConfig, prefix: str) -> str:
    """Return the first tag of a node with the prefix; servers compare tags in lower case (jetstream_cluster.go)."""
    tags = (setting.shown.strip().lower() for setting in config.settings if setting.path[0] == "server_tags")
    return next((tag for tag in tags if tag.startswith(prefix)), "")


def _place_of_tags(config: NatsConfig) -> str:
    return next((setting.where for setting in config.settings if setting.path[0] == "server_tags"), config.path)
