"""Memory for the mirrors that Symphony creates in the account of each user."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    JetStream,
    Kind,
    NatsConfig,
    Seen,
    SettingChange,
    Severity,
    Subject,
    check,
)
from symphony_doctor.internal_api import node_finding, one_sample

from ..common.causes import IDENTITY, on_same_node
from ..common.terminating import require_staying
from ..common.wording import listing, size_setting, verb
from ..remedies.commands import edit, restart

_SUGGESTED_BYTES = 256 * 2**20


@one_sample("only an operator changes a setting")
@check(
    "SY005",
    name="no-memory-for-mirrors",
    severity=Severity.ERROR,
    needs=(Kind.NATS_CONFIG, Kind.JETSTREAM),
    explained_by=(*IDENTITY, *on_same_node("CF001", "CF006")),
)
def no_memory_for_mirrors(cluster: Cluster) -> Iterator[Finding | Gap]:
    """JetStream has no memory store, so Symphony cannot keep the mirrors of its users there.

    What it means: each user reads Symphony's state through mirrors in the user's own account. These mirrors are kept in
    memory. With a limit of 0, the server refuses to create them or to store messages in them. The NATS Helm chart sets
    this limit unless its memory store is enabled.

    How it is seen: max_mem or max_memory_store is 0 in the jetstream block, or a server reports a limit of 0 (JSZ). A
    limit that is not set is not 0: the server then takes 75 % of the memory.

    What else it could be: a limit that an included file or a variable sets. The evidence shows the place.

    By hand: set the same limit on all nodes, and restart one node at a time. With the Helm chart, set
    config.jetstream.memoryStore.enabled and maxSize.

    Verify: `nats server report jetstream` shows a memory limit for every server.
    """
    # `require_staying` skips the nodes whose pod is terminating
    configs = yield from require_staying(
        cluster, lambda node: node.configured("jetstream.enabled", "jetstream.max_mem")
    )
    running = yield from require_staying(cluster, lambda node: node.jetstream)
    file_limits = _limits_in_files(configs)
    # for each node with the limit 0, the place where it was seen
    zero_in_server = _servers_without_memory(running)
    zero_in_file = {node: limit.where for node, limit in file_limits.items() if limit.value == 0}
    places = zero_in_server | zero_in_file
    if not places:
        return
    nodes = sorted(places)
    # only running servers still have the limit 0, and their files are known not to have it
    are_files_corrected = not zero_in_file and all(node in file_limits for node in nodes)
    if are_files_corrected:
        remedy = restart(nodes, "nats.config has a limit now, which the server reads at its start")
    else:
        size = size_setting(_limit_to_suggest(file_limits, running))
        change = f"set max_mem, or max_memory_store, in the jetstream block to {size}"
        remedy = edit("nats.config", nodes, change, setting=SettingChange("jetstream.max_mem", "set", size))
    yield node_finding(
        title=f"{listing(nodes)} {verb(len(nodes), 'has', 'have')} no memory for the mirrors of users: "
        "jetstream.max_mem is 0",
        detail="Users read Symphony's state through mirrors in memory, which a server with this limit cannot hold.",
        subject=Subject("setting", "nats.config/jetstream.max_mem"),
        evidence=(EvidenceEntry(node, places[node], "a memory limit above 0", "0") for node in nodes),
        remedies=remedy,
    )


def _limits_in_files(configs: dict[str, Seen[NatsConfig]]) -> dict[str, Seen[int | None]]:
    """Return the memory limit of each node whose nats.config enables JetStream; ``None`` if the file sets none."""
    limits: dict[str, Seen[int | None]] = {}
    for node, config in configs.items():
        block = config.value.jetstream
        if block and block.enabled:
            limits[node] = Seen(block.max_memory, block.where)
    return limits


def _servers_without_memory(running: dict[str, Seen[JetStream]]) -> dict[str, str]:
    """Return the nodes whose server runs JetStream with a memory limit of 0, each with the place that shows it."""
    return {node: seen.where for node, seen in running.items() if seen.value.enabled and seen.value.max_memory == 0}


def _limit_to_suggest(file_limits: dict[str, Seen[int | None]], running: dict[str, Seen[JetStream]]) -> int:
    """Return the largest memory limit in any file or server, in bytes, or a default if no node has a limit above 0."""
    in_files = [limit.value or 0 for limit in file_limits.values()]
    in_servers = [seen.value.max_memory for seen in running.values()]
    return max(0, *in_files, *in_servers) or _SUGGESTED_BYTES
