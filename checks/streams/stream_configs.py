"""Stream configurations: the same on every node's disk and live, and no more replicas than there should be."""

from __future__ import annotations

from itertools import chain
from typing import Final, NamedTuple

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    EvidenceState,
    Finding,
    Gap,
    Iterator,
    Kind,
    Missing,
    PreflightVerdict,
    Remedy,
    RequestEffect,
    Seen,
    Severity,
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
    directories_by_node = yield from require(cluster, lambda node: node.stream_directories)
    yield from _unreadable_files(cluster, directories_by_node)
    streams = {(stream.account, stream.name): stream for stream in cluster.streams}
    for key, directories in _directories_of_suspect_streams(directories_by_node, streams).items():
        stream = streams[key]
        settings_by_node = {}
        paths = {}
        for node, directory in sorted(directories.items()):
            if directory.config:
                settings_by_node[node] = _comparable_settings(directory.config)
                paths[node] = f"{directory.path(directories_by_node[node].where)}/meta.inf"

        # the settings of the leader, or else those of most files; `source` is empty if the files are tied
        reference = _reference_settings(stream, settings_by_node)
        differing = {node: settings for node, settings in settings_by_node.items() if settings != reference.settings}
        if not differing:
            continue  # the files differ only in settings that are ignored
        # in a tie between the files, none is known to be right, so the finding names all nodes
        suspects = differing if reference.source else settings_by_node
        yield _split_finding(cluster, stream, suspects, reference, paths)


def _unreadable_files(cluster: Cluster, directories_by_node: _Directories) -> Iterator[Finding | Gap]:
    """Yield a finding for each damaged meta.inf, and a gap for those that are encrypted or could not be read.

    A node gets one gap for each reason, because all files of a large store can have the same.
    """
    for node, seen in sorted(directories_by_node.items()):
        reported_reasons = set()
        for directory in seen.value:
            if directory.config is not None:
                continue
            path = directory.path(seen.where)
            if directory.is_broken:
                yield _damaged_file_finding(cluster, node, f"{path}/meta.inf", directory)
                continue
            state, reason = _why_config_is_unknown(directory)
            if reason is not None and reason not in reported_reasons:
                reported_reasons.add(reason)
                yield Gap(node, Missing(state, reason, path))


def _why_config_is_unknown(directory: StreamDirectory) -> tuple[EvidenceState, str | None]:
    """Return the state and the reason for a meta.inf that was not read. The reason is ``None`` if none was recorded."""
    if directory.encrypted:
        return EvidenceState.NOT_ASKED, "meta.inf is encrypted; only the server can read it"
    return EvidenceState.UNREADABLE, directory.flaw


def _directories_of_suspect_streams(
    directories_by_node: _Directories, streams: dict[_Key, Stream]
) -> dict[_Key, dict[str, StreamDirectory]]:
    """Return the directory on each node for each stream whose configurations are not all equal, sorted by stream."""
    suspects: dict[_Key, dict[str, StreamDirectory]] = {
        key: {} for key in sorted(_streams_with_unequal_configs(directories_by_node, streams))
    }
    if not suspects:
        return suspects
    for node, seen in directories_by_node.items():
        for directory in seen.value:
            key = (directory.account, directory.name)
            if directory.config is not None and key in suspects:
                suspects[key][node] = directory
    return suspects


def _streams_with_unequal_configs(directories_by_node: _Directories, streams: dict[_Key, Stream]) -> set[_Key]:
    """Return the streams of which a meta.inf differs from the leader's configuration, or else from the first file.

    This is the fast first pass over all streams. It ignores no settings.
    """
    # the configuration to compare with. For a stream without a leader, the first file that is read provides it
    first_configs = _configs_of_leaders(streams)
    # nodes whose stores have the same content share one object, which is compared only once
    distinct_stores = {id(seen.value): seen.value for seen in directories_by_node.values()}
    unequal = set()
    for store in distinct_stores.values():
        for directory in store:
            if directory.config is None:
                continue
            key = (directory.account, directory.name)
            first_config = first_configs.setdefault(key, directory.config)
            # equal configurations are nearly always the same object, and that test is much faster
            is_equal = directory.config is first_config or directory.config == first_config
            if not is_equal and key in streams:
                unequal.add(key)
    return unequal


def _configs_of_leaders(streams: dict[_Key, Stream]) -> dict[_Key, StreamConfig]:
    """Return the configuration of each stream that its leader has reported."""
    return {
        key: stream.state.config for key, stream in streams.items() if stream.state is not None and stream.by_leader
    }


def _damaged_file_finding(cluster: Cluster, node: str, path: str, directory: StreamDirectory) -> Finding:
    """Return the finding that a stream's meta.inf is damaged on a node, with the remedy that rewrites the file.

    A restart copies the stream from its leader again. If the running server has the only replica, the remedy instead
    reapplies the stream's configuration (``resubmit``).
    """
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


def _comparable_settings(config: StreamConfig) -> _Settings:
    """Return the settings of a stream without those that can differ between healthy nodes."""
    ignored = {"num_replicas"}
    if any(key.startswith("sources") for key in config.shown):
        # before 2.14, each server fills in a default for such a stream, so two versions differ
        ignored.add("duplicate_window")
    return {key: value for key, value in config.shown.items() if key not in ignored}


class _Reference(NamedTuple):
    """The settings that the files of a stream are compared with."""

    settings: _Settings
    source: str
    """where they were read; empty if no version is known to be right"""


def _reference_settings(stream: Stream, settings_by_node: dict[str, _Settings]) -> _Reference:
    """Return the settings that count for a stream: those of its leader, or else those that most files have.

    The second value says where they are from. It is empty in a tie between the files, in which none is known to be
    right.
    """
    if stream.state is not None and stream.by_leader:
        return _Reference(_comparable_settings(stream.state.config), f"JSZ of {stream.state.leader}")
    return _most_common_settings(settings_by_node)


def _most_common_settings(settings_by_node: dict[str, _Settings]) -> _Reference:
    """Return the settings that most nodes have in their meta.inf, and the name of one such file as their source.

    If other settings are just as common, none are known to be right, and the source is empty.
    """
    if not settings_by_node:
        return _Reference({}, "no node")
    all_settings = list(settings_by_node.values())
    # for each node, the number of nodes with the same settings
    equal_files = {node: all_settings.count(settings) for node, settings in settings_by_node.items()}
    majority_node = max(equal_files, key=lambda node: equal_files[node])
    majority_settings = settings_by_node[majority_node]
    is_tie = any(
        equal_files[node] == equal_files[majority_node] and settings != majority_settings
        for node, settings in settings_by_node.items()
    )
    source = "" if is_tie else f"meta.inf of {majority_node}"
    return _Reference(majority_settings, source)


def _split_finding(
    cluster: Cluster, stream: Stream, suspects: dict[str, _Settings], reference: _Reference, paths: dict[str, str]
) -> Finding:
    """Return the finding that the meta.inf of a stream differs on some nodes. ``suspects`` has their settings.

    If the reference has no source, no version is known to be right, and the finding only lists the differences.

    The ``reference`` has the settings to compare with, and as its source the leader or the file that they are from.
    ``paths`` has the path of meta.inf by node.
    """
    nodes = sorted(suspects)
    keys_by_node = {node: _differing_keys(suspects[node], reference.settings) for node in nodes}
    all_keys = sorted(set(chain.from_iterable(keys_by_node.values())))
    if reference.source:
        place = f"on {listing(nodes)}"
        detail = (
            f"The cluster uses the configuration in {reference.source}. "
            f"{listing(nodes)} would start with a different one."
        )
        expected = {key: f"{key} {reference.settings.get(key, _UNSET)} ({reference.source})" for key in all_keys}
    else:
        place = f"between {listing(nodes)}"
        detail = "The files do not show which configuration is correct. Only the stream's leader has this information."
        expected = {key: f"the same {key} on all nodes" for key in all_keys}
        keys_by_node = dict.fromkeys(nodes, all_keys)

    evidence = []
    for node in nodes:
        for key in keys_by_node[node]:
            actual = f"{key} {suspects[node].get(key, _UNSET)}"
            evidence.append(EvidenceEntry(node, paths[node], expected[key], actual))
    return node_finding(
        title=f"The on-disk configuration of stream {stream.name} differs {place}: {listing(all_keys)}",
        detail=detail,
        subject=subject_of(stream),
        nodes=nodes,
        evidence=evidence,
        # a restart would apply the limits in the file. Reapplying lets each member rewrite it without a restart
        remedies=resubmit(cluster, stream),
    )


def _differing_keys(settings: _Settings, other: _Settings) -> list[str]:
    return sorted(key for key in settings.keys() | other.keys() if settings.get(key) != other.get(key))


_TWO_NODES: Final = 2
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
    _, route_gaps = known(cluster, lambda node: node.configured_routes)
    are_all_routes_unknown = len(route_gaps) == cluster.size
    if are_all_routes_unknown and not any(isinstance(node.jetstream, Seen) for node in cluster.nodes):
        yield from route_gaps  # the cluster may have more nodes than the doctor knows
        return

    too_high = _streams_with_too_many_replicas(cluster)
    preflights = preflight_scaling(cluster, too_high)
    for (stream, max_replicas), preflight in zip(too_high, preflights, strict=True):
        yield _too_many_replicas_finding(cluster, stream, max_replicas, preflight)


def _streams_with_too_many_replicas(cluster: Cluster) -> list[tuple[Stream, int]]:
    """Return each stream that is configured with too many replicas, with the highest number that it should have.

    For a stream in files, that is the usual number for a cluster of this size. A stream in memory may be on all nodes.
    """
    wanted = replicas_wanted(cluster.size)
    too_high: list[tuple[Stream, int]] = []
    for stream in cluster.streams:
        max_replicas = wanted if stream.config.is_file else max(1, cluster.size)
        # a server that runs alone does not load replicated streams. The real fault may be that its nats.config has lost
        # the cluster block, which another check (DL007) reports
        is_unloaded_on_single_node = cluster.size == 1 and stream.state is None
        if stream.config.num_replicas > max_replicas and not is_unloaded_on_single_node:
            too_high.append((stream, max_replicas))
    return too_high


def _too_many_replicas_finding(
    cluster: Cluster, stream: Stream, max_replicas: int, preflight: PreflightVerdict
) -> Finding:
    """Return the finding that a stream has more than ``max_replicas``.

    With two nodes, scaling down would leave a single copy, so the remedy is to add a node instead.

    ``preflight`` says whether the limits of the account allow the lower number of replicas.
    """
    replicas = stream.config.num_replicas
    if replicas > cluster.size:
        title = f"Stream {stream.name} has {replicas} replicas, but the cluster has only {plural(cluster.size, 'node')}"
        detail = "Some replicas are always missing."
    else:
        title = f"Stream {stream.name} has {replicas} replicas; expected {max_replicas}"
        detail = "More nodes than necessary must confirm every write."
    nodes = sorted(stream.listed_by or stream.directories)
    first_node = nodes[0] if nodes else ""
    # the configuration is from the server's monitoring endpoint, or else from the file in the store
    where = "JSZ" if stream.state is not None else "meta.inf"
    # too many replicas lose nothing, so it is for the operator to decide whether to give some up
    remedies = _ADD_NODE if cluster.size == _TWO_NODES else fewer_replicas(cluster, stream, preflight)
    return node_finding(
        title=title,
        detail=detail,
        subject=subject_of(stream),
        nodes=nodes,
        evidence=EvidenceEntry(first_node, where, f"num_replicas {max_replicas}", f"num_replicas {replicas}"),
        remedies=remedies,
    )
