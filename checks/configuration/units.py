"""The systemd unit of a node: it can start the server, and the server runs as the unit starts it."""

from __future__ import annotations

from msgspec.structs import replace
from symphony_doctor.api import (
    AnyStep,
    Cluster,
    EvidenceEntry,
    Finding,
    Inspect,
    Iterator,
    Node,
    Remedy,
    Risk,
    Run,
    Seen,
    Severity,
    Start,
    Stop,
    Subject,
    Unit,
    Wait,
    check,
)
from symphony_doctor.internal_api import (
    StartFault,
    UnitFault,
    UnitStart,
    blocking_unit_fault,
    doctor_command,
    judges_start,
    node_finding,
    owners_after_stop,
    unit_faults,
    unit_start,
)

from ..common.causes import on_same_node
from ..common.wording import listing

_OF_WRONG_START = (
    "QU002", "QU004", "RT001", "RT003", "RT006", "JS015", "JS018", "UI001", "LG004", "SV008", "CF011",
)  # fmt: skip
"""The findings that end with a start by a correct unit."""

_OF_WRONG_UNIT = (*_OF_WRONG_START, "RT004", "DL003", "DL004", "JS013", "CF014")
"""Also those whose own remedies apply once the unit is correct."""

_OF_DIRECTIVE = {"WorkingDirectory": "JS014", "User": "JS037"}
"""A shared store, and data of another owner, follow only from these directives."""


@judges_start
@check("CF016", name="unit-wrong", severity=Severity.ERROR, needs=())
def unit_wrong(cluster: Cluster) -> Iterator[Finding]:
    """The systemd unit of a node cannot start its server, or starts it with a wrong setting.

    What it means: the node is down or misconfigured, or will be after its next start. A restart does not help, so the
    doctor does not stop, start or rebuild this node.

    How it is seen: `systemctl show` reports the unit as masked or invalid, or a program, file, account or unit that it
    needs does not exist. Or the unit of a running server names another configuration. Or the unit contradicts the
    node's files, and differs from the units of the peers or from the running server. That covers the owner and the
    place of the data, the variables in nats.config, and options for the names, the client address and the store. If
    systemd has not loaded an edit yet, both versions of the unit are examined. Without root, or behind a wrapper, the
    place of the data and the variables are not compared.

    What else it could be: an option is intended. Then set the same value in nats.config.

    By hand: correct the unit, and run `systemctl daemon-reload`. `fix` then starts or restarts the node if needed.

    Verify: `symphony-doctor ok-to-stop NODE`.
    """
    for node in cluster.nodes:
        if isinstance(node.instance, Seen) and (faults := unit_faults(cluster, node)):
            instance = node.instance.value
            start = instance.pending_start or instance.start
            finding = _wrong_unit_finding(node, start.files if start else (), faults)
            reason = blocking_unit_fault(cluster, node)
            yield replace(finding, start_faults=(StartFault(node.name, reason),)) if reason else finding


def _wrong_unit_finding(node: Node, files: tuple[str, ...], faults: tuple[UnitFault, ...]) -> Finding:
    """Return one finding for all faults of a node's systemd unit. The title names the first fault.

    If a fault blocks the start, the finding is an error, and explains the findings that follow from a wrong start.
    Otherwise it is a warning.
    """
    first_fault, *further_faults = faults
    blocks_start = any(fault.blocks_start for fault in faults)
    sentences = [f"It also {fault.problem}." for fault in further_faults]
    needs_only_reload = all(fault.is_corrected for fault in faults)
    if needs_only_reload:
        sentences.append("Its files are corrected, but systemd still uses the former ones.")
    else:
        sentences.append(_describe_consequence(node, blocks_start=blocks_start))
    finding = node_finding(
        title=f"The unit of {node.name} {first_fault.problem}",
        detail=" ".join(sentences),
        subject=Subject("file", f"{node.name}/unit"),
        evidence=(
            EvidenceEntry(node.name, files[0], f"a correct {fault.directive}", f"the unit {fault.problem}")
            for fault in faults
        ),
        remedies=_reload_remedy(node) if needs_only_reload else _correct_unit_remedy(node, files, faults),
        # ``None`` keeps the severity of the check, an error
        severity=None if blocks_start else Severity.WARNING,
    )
    if not blocks_start:
        return finding
    # a wrong WorkingDirectory also explains a shared store, and a wrong User explains data of another owner
    further_symptoms = (_OF_DIRECTIVE[fault.directive] for fault in faults if fault.directive in _OF_DIRECTIVE)
    return replace(finding, explains=(*_OF_WRONG_UNIT, *further_symptoms))


def _describe_consequence(node: Node, *, blocks_start: bool) -> str:
    """Return the sentence that tells the operator what a wrong unit means for the next start of its node."""
    if not blocks_start:
        return "The unit applies this at each start."
    action = "start" if node.is_down else "restart"
    return f"Do not {action} {node.name} before you correct the unit."


def _reload_remedy(node: Node) -> Remedy:
    """Return the remedy that makes systemd load the corrected files of a unit."""
    step = Run(("systemctl", "daemon-reload"), as_root=True, node=node.name)
    return Remedy(f"Let systemd load the unit on {node.name}", (step,), Risk.SAFE)


def _correct_unit_remedy(node: Node, files: tuple[str, ...], faults: tuple[UnitFault, ...]) -> Remedy:
    """Return the remedy that shows the unit, and lists the corrections that the operator must make in it."""
    first_fault, *further_faults = (fault for fault in faults if not fault.is_corrected)
    return Remedy(
        f"Edit {' or '.join(files)} on {node.name}: {first_fault.correction}",
        (Inspect(("systemctl", "cat", "--no-pager", Unit()), node=node.name),),
        preconditions=tuple(fault.precondition for fault in faults if fault.precondition),
        follow_ups=(
            *(f"Also {fault.correction}" for fault in further_faults),
            f"Run `sudo systemctl daemon-reload` there, and then {doctor_command('fix')}",
        ),
    )


@check(
    "CF017",
    name="unit-not-used",
    severity=Severity.WARNING,
    needs=(),
    explained_by=on_same_node("RT004", "DL004", "JS013", "CF001", "CF014"),
)
def unit_not_used(cluster: Cluster) -> Iterator[Finding]:
    """A server was started by hand, or by a former version of its systemd unit.

    What it means: systemd does not restart, stop or log a server that runs outside of its unit. A server that runs as
    root creates files that the user of the unit cannot use. A changed unit has no effect before the next start.

    How it is seen: the cgroup of the server is not that of the unit. Or the unit was written after the server started,
    and has another user, configuration, option or variable of nats.config. The doctor needs root for this.

    What else it could be: another supervisor has replaced the unit. Then remove or mask the unit.

    By hand: end the server, give its data to the user of the unit, and start the unit. `fix --restart` does so.

    Verify: `systemctl status symphony` shows the process of the server.
    """
    for node in cluster.nodes:
        start = unit_start(node)
        if start is None or unit_faults(cluster, node):
            continue  # no unit is known, or CF016 reports it
        if start.outside_process is not None:
            title = f"The server of {node.name} was started by hand, outside of its unit"
            detail = f"systemd does not restart, stop or log process {start.outside_process}."
        elif leftovers := list(_leftovers_of_former_unit(start)):
            title = f"The server of {node.name} does not use its present unit yet"
            detail = f"It still runs with {listing(leftovers)}."
        else:
            continue  # the server runs as its unit starts it
        finding = node_finding(
            title=title,
            detail=detail,
            evidence=EvidenceEntry(node.name, start.files[0], "a server that this unit has started", detail),
            remedies=_start_by_unit_remedy(node),
        )
        # the findings that a start by the unit ends, including data of another owner, follow from this one
        yield replace(finding, explains=(*_OF_WRONG_START, _OF_DIRECTIVE["User"]))


def _leftovers_of_former_unit(start: UnitStart) -> Iterator[str]:
    """Yield a phrase for each user, file, option or variable that a server has from a former version of its unit.

    Yield nothing if the server does not run, or if the unit was not edited since the server started.
    """
    running = start.running
    if running is None or not start.is_edited:
        return
    if start.changes_user:
        yield f"the user {running.user}"
    yield from _arguments_missing_from_unit(start)
    for variable in start.variables:
        if variable.is_set and variable.is_changed:
            yield f"a former value of {variable.name}"


def _arguments_missing_from_unit(start: UnitStart) -> Iterator[str]:
    """Yield a phrase for the configuration file and each option that the running server has, but its unit does not.

    Only overrides are compared, which are the options that replace a setting of nats.config. Nothing is compared if the
    command in the unit does not show a configuration file.
    """
    running = start.running
    unit = start.declared
    if running is None or not unit.config:
        return
    if running.config != unit.config:
        yield f"the configuration {running.config}" if running.config else "no configuration"
    for override in running.overrides:
        if override not in unit.overrides:
            yield f"{override.option} {override.value}"


def _start_by_unit_remedy(node: Node) -> Remedy:
    """Return the remedy that stops a server, gives its data to the user of the unit if needed, and starts the unit."""
    ownership_steps = owners_after_stop(node)
    ownership_text = ", give its data to the user of the unit," if ownership_steps else ","
    wait = Wait(heading=f"Wait until {node.name} is healthy")
    steps: tuple[AnyStep, ...] = (Stop(node=node.name), *ownership_steps, Start(node=node.name), wait)
    return Remedy(f"Stop the server of {node.name}{ownership_text} and start its unit", steps, Risk.DISRUPTIVE)
