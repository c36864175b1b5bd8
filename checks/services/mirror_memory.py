"""Memory for the mirrors that Symphony creates in the account of each user."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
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
    # the jetstream block of each nats.config that enables JetStream
    blocks = {
        node: seen.value.jetstream
        for node, seen in configs.items()
        if seen.value.jetstream and seen.value.jetstream.enabled
    }
    zero_in_server = {
        node: seen.where for node, seen in running.items() if seen.value.enabled and seen.value.max_memory == 0
    }
    zero_in_file = {node: block.where for node, block in blocks.items() if block.max_memory == 0}
    places = zero_in_server | zero_in_file
    if not places:
        return
    nodes = sorted(places)
    # only running servers still have the limit 0, and their files are known not to have it
    are_files_corrected = not zero_in_file and all(node in blocks for node in nodes)
    if are_files_corrected:
        remedy = restart(nodes, "nats.config has a limit now, which the server reads at its start")
    else:
        limits = [block.max_memory or 0 for block in blocks.values()] + [
            seen.value.max_memory for seen in running.values()
        ]
        # the largest limit of any node, or else a suggested one
        size = size_setting(max(0, *limits) or _SUGGESTED_BYTES)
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
