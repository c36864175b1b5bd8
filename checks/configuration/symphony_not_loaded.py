"""The part of CF011 that compares symphony.config with the running instance."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    Doctor,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Missing,
    Node,
    Reason,
    Remedy,
    Risk,
    Seen,
    Severity,
    Subject,
    SymphonyConfig,
)
from symphony_doctor.internal_api import (
    clock_offset,
    gaps_in,
    is_written_since_start,
    node_finding,
    plain_issuer,
    started_at,
    written_at,
    written_by_own_clock,
)

from ..common.terminating import terminating
from ..common.wording import listing, time_words
from ..remedies.commands import restart, restart_commands

_FILE = "symphony.config"
_NO_START = Missing.of(Reason.LACKS, name="the host", detail="start time that can be compared with symphony.config")


def symphony_not_loaded(cluster: Cluster) -> Iterator[Finding | Gap]:
    """Yield a warning for each instance that announces a former value, and one note for other newer files."""
    uncertain = []
    for node in cluster.nodes:
        if node.is_down or terminating(node) is not None:
            continue
        if not isinstance(node.symphony_config, Seen):
            yield from gaps_in(node.name, node.symphony_config)
            continue
        is_newer = is_written_since_start(cluster, node, _FILE)
        outdated = _outdated_issuer(node)
        if outdated is not None and is_newer is None:
            yield Gap(node.name, _NO_START)
        elif outdated is not None and is_newer:
            yield _announces_former_value(node, outdated)
        elif is_newer and not _was_only_rewritten(cluster, node):
            uncertain.append(node)
    if uncertain:
        yield _newer_files(uncertain)


def _outdated_issuer(node: Node) -> EvidenceEntry | None:
    """Return the evidence that an instance announces another OIDC issuer than its file contains."""
    issuer = node.symphony_config.get().oidc.issuer
    if issuer is None or not issuer.value or not isinstance(node.ui, Seen) or not node.ui.value.issuer:
        return None
    if plain_issuer(issuer.value) == plain_issuer(node.ui.value.issuer):
        return None
    where = f"{node.ui.where}/api/v1/symphonyinfo"
    return EvidenceEntry(node.name, where, f"oidc.issuer {issuer.value}", node.ui.value.issuer)


def _was_only_rewritten(cluster: Cluster, node: Node) -> bool:
    """Tell whether another node has had the same settings since before this one started."""
    config = node.symphony_config.get()
    if config.was_repaired:
        return False  # a repair makes the files equal, too
    started = (started_at(node) or 0.0) - clock_offset(node)
    for other in cluster.nodes:
        written = written_by_own_clock(other, _FILE)
        if written is not None and written <= started and _shared(other.symphony_config.get()) == _shared(config):
            return True
    return False


def _shared(config: SymphonyConfig) -> dict[tuple[str, ...], str]:
    """Return the settings that are the same on all nodes of a healthy cluster."""
    return {setting.path: setting.shown for setting in config.settings if setting.path != ("network", "uiport")}


def _times(node: Node) -> EvidenceEntry:
    written, started = (time_words(moment or 0.0) for moment in (written_at(node, _FILE), started_at(node)))
    return EvidenceEntry(node.name, node.symphony_config.where, f"before the start at {started}", f"written {written}")


def _announces_former_value(node: Node, outdated: EvidenceEntry) -> Finding:
    return node_finding(
        title=f"Symphony on {node.name} does not use the present symphony.config yet",
        detail="oidc.issuer has changed since Symphony started. The change has no effect until Symphony restarts.",
        subject=Subject("file", f"{node.name}/{_FILE}"),
        evidence=(outdated, _times(node)),
        remedies=restart((node.name,), "it then loads symphony.config"),
    )


def _newer_files(nodes: list[Node]) -> Finding:
    names = tuple(node.name for node in nodes)
    access = () if all(isinstance(node.jetstream, Seen) for node in nodes) else ("--system-key",)
    # the options follow the names, so the command cannot take a name that looks like one
    has_dash = any(name.startswith("-") for name in names)
    steps = restart_commands(names) if has_dash else (Doctor("restart", (*names, *access)),)
    return node_finding(
        title=f"symphony.config on {listing(names)} was written after Symphony started",
        detail="If a setting was changed, it has no effect until Symphony restarts. The doctor cannot see whether the "
        "content is new.",
        subject=Subject("file", _FILE),
        evidence=map(_times, nodes),
        remedies=Remedy(
            f"Restart Symphony on {listing(names)}", steps, Risk.DISRUPTIVE, condition="you changed a setting"
        ),
        severity=Severity.INFO,
    )
