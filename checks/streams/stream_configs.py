"""Stream configurations: the same on every node's disk and live, and no more replicas than there should be."""

from __future__ import annotations

from typing import Final

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Missing,
    Remedy,
    RequestEffect,
    Seen,
    Severity,
    State,
    Stream,
    StreamConfig,
    StreamDirectory,
    Subject,
    check,
    known,
    plural,
    preflight_scaling,
    replicas_wanted,
)
from symphony_doctor.internal_api import gaps_of, node_finding, require, with_precondition

from ..common.causes import (
    DIVIDED,
    DOWN,
    ISOLATED,
    LESS_REDUNDANT,
    UNCHANGEABLE,
    of_account_on_node,
    of_same_account,
    of_subject_on_node,
    on_same_node,
)
from ..common.streams import subject_of
from ..common.wording import listing
from ..remedies.commands import LIST_SERVERS, restart
from ..remedies.scaling import fewer_replicas, resubmit

_Settings = dict[str, str]
_Key = tuple[str, str]
"""The account and the name of a stream."""
_Directories = dict[str, Seen[tuple[StreamDirectory, ...]]]
_UNSET = "(not set)"


@check(
    "JS010",
    name="config-split",
    severity=Severity.ERROR,
    needs=(Kind.STREAM_DIRECTORIES,),
    explained_by=(
        *DIVIDED,
        *ISOLATED,
        *DOWN,
        *on_same_node("CF002", "CF004"),
        *of_subject_on_node("JS002", "JS003"),
        *of_account_on_node("AC001"),
        *of_same_account("AC012"),
        *of_account_on_node("AC003"),
    ),
    compares=True,
    affects_requests=RequestEffect.LIKELY,
)
def config_split(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The on-disk configuration of a stream differs from the live one or between nodes.

    What it means: the node missed a change of the stream, or its file was edited. If the node runs alone after a
    restart, the stream has different limits, subjects or retention there.

    How it is seen: the doctor compares meta.inf of the stream on every node with the configuration that the stream's
    leader reports (JSZ), or with the file on most nodes. It reports an empty or truncated file separately, for example
    after a crash of the machine. It ignores missing defaults, the order of keys, the server's own metadata, and
    num_replicas, which a server may write later.

    What else it could be: a change of the stream in progress. Use --wait to check again later.

    By hand: reapply the unchanged stream configuration. Every server then writes the file again, without a restart.
    Never edit meta.inf: the server skips a stream with a wrong checksum.

    Verify: `symphony-doctor run` with all nodes' directories shows no JS010.
    """
    values = yield from require(cluster, lambda node: node.stream_directories)
    yield from _unread(cluster, values)
    streams = {(stream.account, stream.name): stream for stream in cluster.streams}
    for key, directories in _doubtful(values, streams).items():
        stream = streams[key]
        copies = {node: _settled(found.config) for node, found in sorted(directories.items()) if found.config}
        model, source = _model(stream, copies)
        # of two files that differ neither is known to be right, unless the leader tells
        tied = not source
        split = copies if tied else {node: found for node, found in copies.items() if found != model}
        if split and any(found != model for found in split.values()):
            paths = {node: f"{found.path(values[node].where)}/meta.inf" for node, found in directories.items()}
            yield _split(cluster, stream, split, model, source, paths)


def _unread(cluster: Cluster, values: _Directories) -> Iterator[Finding | Gap]:
    for node, seen in sorted(values.items()):
        # one reason is told once: of a large store all files may have the same
        gaps = set()
        for directory in seen.value:
            if directory.config is not None:
                continue
            path = directory.path(seen.where)
            if directory.is_broken:
                yield _broken(cluster, node, f"{path}/meta.inf", directory)
                continue
            state = State.NOT_ASKED if directory.encrypted else State.UNREADABLE
            why = "meta.inf is encrypted; only the server can read it" if directory.encrypted else directory.flaw
            if why is not None and why not in gaps:
                gaps.add(why)
                yield Gap(node, Missing(state, why, path))


def _doubtful(values: _Directories, streams: dict[_Key, Stream]) -> dict[_Key, dict[str, StreamDirectory]]:
    """Return the streams whose files are not all the same, or not what the leader says, with the file of each node."""
    first: dict[_Key, StreamConfig] = {
        key: stream.state.config for key, stream in streams.items() if stream.state is not None and stream.by_leader
    }
    found: dict[_Key, dict[str, StreamDirectory]] = {}
    # the stores of most nodes hold the same, and are then one value
    for store in {id(seen.value): seen.value for seen in values.values()}.values():
        for directory in store:
            if directory.config is not None:
                key = (directory.account, directory.name)
                other = first.setdefault(key, directory.config)
                # there are many, and nearly always it is the very same
                if directory.config is not other and directory.config != other and key in streams:
                    found[key] = {}
    for node, seen in values.items() if found else ():
        for directory in seen.value:
            if directory.config is not None and (directory.account, directory.name) in found:
                found[directory.account, directory.name][node] = directory
    return dict(sorted(found.items()))


def _broken(cluster: Cluster, node: str, path: str, directory: StreamDirectory) -> Finding:
    remedy = restart((node,), "if the other nodes are up, it copies the stream from its leader and rewrites the file")
    stream = cluster.stream(directory.account, directory.name)
    if stream is not None and stream.config.num_replicas == 1 and node in stream.listed_by:
        # no other node has the messages, and the running server writes the file again without a restart
        remedy = with_precondition(resubmit(cluster, stream), f"Do not restart {node} yet: it has the only replica")
    return node_finding(
        title=f"meta.inf of stream {directory.name} is damaged on {node}",
        detail="At its next start, the server will ignore this replica because it cannot read its configuration.",
        subject=Subject("stream", directory.name, directory.account),
        evidence=EvidenceEntry(node, path, "the stream's configuration", directory.flaw or "unreadable"),
        remedies=remedy,
    )


def _settled(config: StreamConfig) -> _Settings:
    ignored = {"num_replicas"}
    if any(key.startswith("sources") for key in config.shown):
        # before 2.14, each server fills in a default for such a stream, so two versions differ
        ignored.add("duplicate_window")
    return {key: value for key, value in config.shown.items() if key not in ignored}


def _model(stream: Stream, copies: dict[str, _Settings]) -> tuple[_Settings, str]:
    """Return the configuration that holds and who has it: the leader, else the most files; nobody in a tie."""
    if stream.state is not None and stream.by_leader:
        return _settled(stream.state.config), f"JSZ of {stream.state.leader}"
    counted = {node: sum(found == each for each in copies.values()) for node, found in copies.items()}
    if not counted:
        return {}, "no node"
    model = max(counted, key=lambda node: counted[node])
    others = [count for node, count in counted.items() if copies[node] != copies[model]]
    return copies[model], "" if others and max(others) == counted[model] else f"meta.inf of {model}"


def _split(
    cluster: Cluster,
    stream: Stream,
    split: dict[str, _Settings],
    model: _Settings,
    source: str,
    paths: dict[str, str],
) -> Finding:
    nodes = tuple(sorted(split))
    keys = sorted({key for settings in split.values() for key in _differing(settings, model)})
    return node_finding(
        title=f"The on-disk configuration of stream {stream.name} differs {'on' if source else 'between'} "
        f"{listing(nodes)}: {listing(keys)}",
        detail=(
            f"The cluster uses the configuration in {source}. {listing(nodes)} would start with a different one."
            if source
            else "The files do not show which configuration is correct. Only the stream's leader has this information."
        ),
        subject=subject_of(stream),
        nodes=nodes,
        evidence=(
            EvidenceEntry(
                node,
                paths[node],
                f"{key} {model.get(key, _UNSET)} ({source})" if source else f"the same {key} on all nodes",
                f"{key} {settings.get(key, _UNSET)}",
            )
            for node, settings in sorted(split.items())
            for key in (_differing(settings, model) if source else keys)
        ),
        # a start with the file as it is would apply its limits: each member writes the file anew, without a restart
        remedies=resubmit(cluster, stream),
    )


def _differing(one: _Settings, other: _Settings) -> list[str]:
    return sorted(key for key in one.keys() | other.keys() if one.get(key) != other.get(key))


_TWO: Final = 2
_ADD_NODE = Remedy(
    "Add a third node, or bring the removed one back",
    (LIST_SERVERS,),
    preconditions=("Do not scale to 1 replica: one node would have the only copy",),
)


@check(
    "JS011",
    name="replicas-too-high",
    severity=Severity.INFO,
    needs=(Kind.STREAMS,),
    explained_by=(*UNCHANGEABLE, *LESS_REDUNDANT),
    affects_requests=RequestEffect.NONE,
)
def replicas_too_high(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A stream has more replicas than the cluster needs, or more than it has nodes.

    What it means: every write needs the agreement of more nodes than necessary. If a stream has more replicas than the
    cluster has nodes, some replicas are always missing.

    How it is seen: the doctor reads num_replicas in the stream's configuration. Expected are 3 replicas for 3 and 4
    nodes, 5 for 5 or more nodes, and 1 for fewer. For streams in memory, only the number of nodes is the limit.

    What else it could be: the cluster had more nodes when the stream was created, or a node will return.

    By hand: scale the stream down if the nodes will not return and all replicas are current. If only two nodes are
    left, add a third one first: a single copy is lost with its node.

    Verify: `nats stream info STREAM` shows the replicas, all of them current.
    """
    yield from gaps_of(cluster, Kind.STREAMS)
    _, unrouted = known(cluster, lambda node: node.configured_routes)
    if len(unrouted) == cluster.size and not any(isinstance(node.jetstream, Seen) for node in cluster.nodes):
        yield from unrouted  # there may be more nodes
        return
    wanted = replicas_wanted(cluster.size)
    limits = ((each, wanted if each.config.is_file else max(1, cluster.size)) for each in cluster.streams)
    high = [(stream, most) for stream, most in limits if stream.config.num_replicas > most]
    if cluster.size == 1:
        # a server that runs alone does not load these streams, and may only have lost its cluster block: see DL007
        high = [(stream, most) for stream, most in high if stream.state is not None]
    for (stream, most), verdict in zip(high, preflight_scaling(cluster, high), strict=True):
        had = stream.config.num_replicas
        nodes = tuple(sorted(stream.listed_by or stream.directories))
        if had > cluster.size:
            title = f"Stream {stream.name} has {had} replicas, but the cluster has only {plural(cluster.size, 'node')}"
            detail = "Some replicas are always missing."
        else:
            title = f"Stream {stream.name} has {had} replicas; expected {most}"
            detail = "More nodes than necessary must confirm every write."
        yield node_finding(
            title=title,
            detail=detail,
            subject=subject_of(stream),
            nodes=nodes,
            evidence=EvidenceEntry(
                nodes[0] if nodes else "",
                "JSZ" if stream.state is not None else "meta.inf",
                f"num_replicas {most}",
                f"num_replicas {had}",
            ),
            # nothing is lost by too many: to give some up is for people to decide
            remedies=_ADD_NODE if cluster.size == _TWO else fewer_replicas(cluster, stream, verdict),
        )
