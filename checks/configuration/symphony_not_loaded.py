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
    dropped_settings,
    gaps_in,
    is_written_since_start,
    node_finding,
    plain_issuer,
    started_at,
    written_at,
    written_by_doctor_clock,
)

from ..common.terminating import terminating
from ..common.wording import listing, time_text
from ..remedies.commands import restart, restart_commands

_FILE = "symphony.config"
_NO_START = Missing.of(Reason.LACKS, name="the host", detail="start time that can be compared with symphony.config")


def symphony_not_loaded(cluster: Cluster) -> Iterator[Finding | Gap]:
    """Yield findings for running instances whose symphony.config was written after their start.

    An instance that shows another OIDC issuer or UI port than its file has gets a warning. For the others, the doctor
    cannot see whether the content is new, so they share one note.
    """
    possibly_outdated_nodes = []
    for node in _nodes_that_keep_running(cluster):
        if not isinstance(node.symphony_config, Seen):
            yield from gaps_in(node.name, node.symphony_config)
            continue
        is_file_newer = is_written_since_start(cluster, node, _FILE)  # None if the start time is unknown
        outdated_issuer = _outdated_issuer(node)
        if outdated_issuer is not None:
            yield from _report_outdated_issuer(node, outdated_issuer, is_file_newer=is_file_newer)
        elif is_file_newer and _has_other_ui_port(cluster, node):
            closed_port = EvidenceEntry(node.name, node.ui.where, "the UI, at network.uiport", "connection refused")
            yield _not_loaded_finding(node, closed_port, "Nothing listens on its network.uiport.")
        elif is_file_newer and not _was_only_rewritten(cluster, node):
            possibly_outdated_nodes.append(node)
    if possibly_outdated_nodes:
        yield _newer_files_finding(possibly_outdated_nodes)


def _nodes_that_keep_running(cluster: Cluster) -> Iterator[Node]:
    """Yield the nodes that are neither down nor terminating. The others load their file at the next start anyway."""
    return (node for node in cluster.nodes if not node.is_down and terminating(node) is None)


def _report_outdated_issuer(
    node: Node, evidence: EvidenceEntry, *, is_file_newer: bool | None
) -> Iterator[Finding | Gap]:
    """Report an instance that announces another issuer than its file has, if the file was written after its start.

    ``is_file_newer`` is ``None`` if the start time is unknown, which is a gap.
    """
    if is_file_newer is None:
        yield Gap(node.name, _NO_START)
    elif is_file_newer:
        yield _not_loaded_finding(node, evidence, "oidc.issuer has changed since Symphony started.")


def _has_other_ui_port(cluster: Cluster, node: Node) -> bool:
    """Tell whether the UI port in an edited file is closed. CF019 reports the edits that must not be loaded."""
    is_closed = isinstance(node.ui, Missing) and node.ui.reason is Reason.REFUSED
    return is_closed and node.is_up and not dropped_settings(cluster, node)


def _outdated_issuer(node: Node) -> EvidenceEntry | None:
    """Return evidence that an instance announces another OIDC issuer than its file has, or ``None`` without any."""
    issuer = node.symphony_config.get().oidc.issuer
    announced_issuer = node.ui.value.issuer if isinstance(node.ui, Seen) else None
    if issuer is None or not issuer.value or not announced_issuer:
        return None
    if plain_issuer(issuer.value) == plain_issuer(announced_issuer):
        return None
    where = f"{node.ui.where}/api/v1/symphonyinfo"
    return EvidenceEntry(node.name, where, f"oidc.issuer {issuer.value}", announced_issuer)


def _was_only_rewritten(cluster: Cluster, node: Node) -> bool:
    """Tell whether a node's symphony.config was probably written again without a change.

    All nodes of a healthy cluster share most settings. So if another node's file has the same ones, and was written
    before this node started, this node has probably started with them too.
    """
    config = node.symphony_config.get()
    if config.was_repaired:
        return False  # a repair makes the files equal, too
    # the hosts' clocks can differ, so `started` and `written` are both converted to the doctor's clock
    started = (started_at(node) or 0.0) - clock_offset(node)
    for other in cluster.nodes:
        written = written_by_doctor_clock(other, _FILE)
        predates_start = written is not None and written <= started
        if predates_start and _shared_settings(other.symphony_config.get()) == _shared_settings(config):
            return True
    return False


def _shared_settings(config: SymphonyConfig) -> dict[tuple[str, ...], str]:
    """Return the settings that are the same on all nodes of a healthy cluster."""
    return {setting.path: setting.shown for setting in config.settings if setting.path != ("network", "uiport")}


def _time_evidence(node: Node) -> EvidenceEntry:
    written, started = (time_text(moment or 0.0) for moment in (written_at(node, _FILE), started_at(node)))
    return EvidenceEntry(node.name, node.symphony_config.where, f"before the start at {started}", f"written {written}")


def _not_loaded_finding(node: Node, outdated: EvidenceEntry, sign: str) -> Finding:
    return node_finding(
        title=f"Symphony on {node.name} does not use the present symphony.config yet",
        detail=f"{sign} The change has no effect until Symphony restarts.",
        subject=Subject("file", f"{node.name}/{_FILE}"),
        evidence=(outdated, _time_evidence(node)),
        remedies=restart((node.name,), "it then loads symphony.config"),
    )


def _newer_files_finding(nodes: list[Node]) -> Finding:
    """Return one note for all nodes whose symphony.config is newer than their start, with unknown changes."""
    names = tuple(node.name for node in nodes)
    has_system_access = all(isinstance(node.jetstream, Seen) for node in nodes)
    access_options = () if has_system_access else ("--system-key",)
    # The doctor's `restart` would mistake a name such as "-a" for an option, and `--` cannot protect it because real
    # options follow the names. Such nodes get the plain commands that restart the service.
    has_name_like_option = any(name.startswith("-") for name in names)
    steps = restart_commands(names) if has_name_like_option else (Doctor("restart", (*names, *access_options)),)
    remedy = Remedy(f"Restart Symphony on {listing(names)}", steps, Risk.DISRUPTIVE, condition="you changed a setting")
    return node_finding(
        title=f"symphony.config on {listing(names)} was written after Symphony started",
        detail="If a setting was changed, it has no effect until Symphony restarts. The doctor cannot see whether the "
        "content is new.",
        subject=Subject("file", _FILE),
        evidence=map(_time_evidence, nodes),
        remedies=remedy,
        severity=Severity.INFO,
    )
