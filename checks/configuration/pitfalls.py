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
    a documented one that is absent.

    What else it could be: a file that no server uses.

    By hand: change the value as the remedy shows, on every node, and restart one node at a time.

    Verify: `symphony-doctor run` shows no CF010.
    """
    configs = yield from require(cluster, lambda node: node.nats_config)
    found: dict[tuple[str, str, str], dict[str, ConfigPitfall]] = {}
    for node, seen in sorted(configs.items()):
        if seen.value.unknown:
            yield Gap(node, seen.value.unresolved)
        for pitfall in seen.value.pitfalls:
            # a cluster block without others in it forms no cluster: a name is not needed yet
            if pitfall.key == "server_name" and pitfall.written.startswith("no ") and cluster.size < 2:  # noqa: PLR2004
                continue
            found.setdefault((pitfall.key, pitfall.read, pitfall.advice), {})[node] = pitfall
    for (key, read, advice), by_node in sorted(found.items()):
        nodes = tuple(by_node)
        first = by_node[nodes[0]]
        yield node_finding(
            title=f"{key} in nats.config has an unintended effect on {listing(nodes)}",
            detail=f"nats.config contains {first.written}. The server reads that as {read}.",
            subject=Subject("setting", f"nats.config/{key}"),
            evidence=(
                EvidenceEntry(node, pitfall.where, advice, f"{pitfall.written}: the server uses {read}")
                for node, pitfall in by_node.items()
            ),
            remedies=_quoted(nodes, key, advice, first),
        )
    yield from _misspelled_everywhere(cluster)


def _misspelled_everywhere(cluster: Cluster) -> Iterator[Finding]:
    """Report the keys of symphony.config that all files misspell. CF008 reports those in which files differ."""
    configs, _ = known(cluster, lambda node: node.symphony_config)
    if not configs or len(configs) != cluster.size:
        return
    misspelled = [set(misspelt_symphony_keys(seen.value)) for seen in configs.values()]
    for key, meant in sorted(set.intersection(*misspelled)):
        yield node_finding(
            title=f"{key} in symphony.config looks like a misspelling of {meant}",
            detail=f"The files of {listing(configs)} lack {meant}. Symphony may ignore the key that they have.",
            subject=Subject("setting", f"symphony.config/{key}"),
            evidence=(EvidenceEntry(node, seen.where, meant, key) for node, seen in configs.items()),
            remedies=edit("symphony.config", configs, f"rename {key} to {meant}", setting=SettingChange(key)),
        )


def _quoted(nodes: tuple[str, ...], key: str, advice: str, pitfall: ConfigPitfall) -> Remedy:
    """Put a duration into quotes: what is meant is certain there, and nowhere else."""
    change = f"for {key}, {advice}"
    if not DURATION.fullmatch(pitfall.written):
        return edit("nats.config", nodes, change, setting=SettingChange(key))
    return set_key(nodes, key, pitfall.written, change)
