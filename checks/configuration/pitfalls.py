"""Settings that are valid, but do not have the intended effect."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    ConfigPitfall,
    DamagedFiles,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Remedy,
    SettingChange,
    Severity,
    Subject,
    check,
    known,
)
from symphony_doctor.internal_api import misspelt_symphony_keys, node_finding, require

from ..common.causes import on_same_node
from ..common.wording import listing
from ..remedies.commands import DURATION, edit, set_key


@check(
    "CF010",
    name="config-pitfall",
    severity=Severity.WARNING,
    needs=(Kind.NATS_CONFIG,),
    explained_by=on_same_node("RT004", "CF001"),
    from_damaged_files=DamagedFiles.SETTINGS,
)
def config_pitfall(cluster: Cluster) -> Iterator[Finding | Gap]:
    """nats.config contains a value that the server interprets in an unexpected way, or a key is misspelled.

    What it means: the server starts without a warning, but with an unintended setting.

    How it is seen: the doctor parses nats.config like the server. Without quotes, an interval of 2m is 2,000,000
    seconds. If a key is set twice, the last value counts; if two keys differ only in case, the result is random. The
    server ignores keys of the resolver block that are unknown or not in lower case. Without server_name, a server is a
    new peer after every start. Sizes such as 10G are not reported. In symphony.config, a key on all nodes nearly equals
    a documented one that is absent. That is only information, because Symphony does not document all of its keys.

    What else it could be: a file that no server uses.

    By hand: change the value as the remedy shows, on every node, and restart one node at a time.

    Verify: `symphony-doctor run` shows no CF010.
    """
    configs = yield from require(cluster, lambda node: node.nats_config)
    # nodes share a finding if the key, the server's interpretation and the advice are the same
    same_pitfalls: dict[tuple[str, str, str], dict[str, ConfigPitfall]] = {}
    for node, config in sorted(configs.items()):
        # a part of the file could not be resolved, and may hide a pitfall
        if config.value.unknown:
            yield Gap(node, config.value.unresolved)
        for pitfall in config.value.pitfalls:
            if _is_missing_server_name(pitfall) and cluster.size <= 1:
                continue  # a node without peers needs no name yet
            same_pitfalls.setdefault((pitfall.key, pitfall.read, pitfall.advice), {})[node] = pitfall
    for _, pitfall_by_node in sorted(same_pitfalls.items()):
        yield _pitfall_finding(pitfall_by_node)
    yield from _misspelled_everywhere(cluster)


def _is_missing_server_name(pitfall: ConfigPitfall) -> bool:
    """Tell whether the pitfall is that nats.config does not set server_name."""
    return pitfall.key == "server_name" and pitfall.written.startswith("no ")


def _pitfall_finding(pitfall_by_node: dict[str, ConfigPitfall]) -> Finding:
    """Return one finding for nodes whose files have the same pitfall. Its text quotes the file of the first node."""
    nodes = tuple(pitfall_by_node)
    first = pitfall_by_node[nodes[0]]
    return node_finding(
        title=f"{first.key} in nats.config has an unintended effect on {listing(nodes)}",
        detail=f"nats.config contains {first.written}. The server reads that as {first.read}.",
        subject=Subject("setting", f"nats.config/{first.key}"),
        evidence=(
            EvidenceEntry(node, pitfall.where, pitfall.advice, f"{pitfall.written}: the server uses {pitfall.read}")
            for node, pitfall in pitfall_by_node.items()
        ),
        remedies=_pitfall_remedy(nodes, first),
    )


def _misspelled_everywhere(cluster: Cluster) -> Iterator[Finding]:
    """Report the keys of symphony.config that are misspelled in the files of all nodes.

    Report nothing unless every node's file was read. A key that only some files misspell is a difference between the
    nodes, which another check (CF008) reports.
    """
    configs, _ = known(cluster, lambda node: node.symphony_config)
    if not configs or len(configs) != cluster.size:
        return
    misspelled = [set(misspelt_symphony_keys(config.value)) for config in configs.values()]
    for key, intended_key in sorted(set.intersection(*misspelled)):
        yield node_finding(
            title=f"{key} in symphony.config looks like a misspelling of {intended_key}",
            detail=f"The files of {listing(configs)} lack {intended_key}. Symphony may ignore the key that they have.",
            subject=Subject("setting", f"symphony.config/{key}"),
            evidence=(EvidenceEntry(node, config.where, intended_key, key) for node, config in configs.items()),
            remedies=edit("symphony.config", configs, f"rename {key} to {intended_key}", setting=SettingChange(key)),
            severity=Severity.INFO,
        )


def _pitfall_remedy(nodes: tuple[str, ...], pitfall: ConfigPitfall) -> Remedy:
    """Return the edit that removes a pitfall.

    Only a duration without quotes is repaired automatically, because only there is the intended value certain.
    """
    change = f"for {pitfall.key}, {pitfall.advice}"
    if DURATION.fullmatch(pitfall.written):
        return set_key(nodes, pitfall.key, pitfall.written, change)
    return edit("nats.config", nodes, change, setting=SettingChange(pitfall.key))
