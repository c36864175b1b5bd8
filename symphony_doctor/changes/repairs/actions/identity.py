"""The actions that give configuration files the identity of the data again (ID008). They restart nothing."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import cast

from msgspec.structs import replace

from symphony_doctor.changes.repairs.actions._config_edits import NATS_CONFIG, TAKE_IDENTITY
from symphony_doctor.changes.repairs.actions._shared import location_of, missing_parameters
from symphony_doctor.changes.repairs.actions.config import apply_edit, undo_edit
from symphony_doctor.changes.repairs.step_io import StepIO
from symphony_doctor.model.action import Action, ActionIO, ActionStep, Refusal
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.edits import RESTORE_IDENTITY, RESTORE_SAVED_IDENTITY
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Risk
from symphony_doctor.model.lookup import node_of
from symphony_doctor.safety.data_identity import DataIdentity


def _plan_from_peer(parameters: Mapping[str, str], cluster: Cluster) -> tuple[ActionStep, ...] | Refusal:
    """Plan a step for each configuration file whose identity differs from that of the stored data.

    The file gets the operator and the accounts of the node in the parameter ``from``, whose files must match the
    data.
    """
    if lacking := missing_parameters(parameters, "from"):
        return Refusal(lacking)
    identity = DataIdentity(cluster)
    if parameters["from"] not in identity.intact_nodes:
        return Refusal(f"the files of {parameters['from']} do not have the identity of the data")
    source = node_of(cluster, parameters["from"])
    steps = []
    for node, file in _foreign_files(cluster, identity):
        steps.append(_step(RESTORE_IDENTITY, node, file, source.name, {"from": _location(source, file)}))
    return _refuse_other_files(cluster, identity) or tuple(steps)


def _plan_from_backup(parameters: Mapping[str, str], cluster: Cluster) -> tuple[ActionStep, ...] | Refusal:
    """Plan a step for each configuration file whose identity differs from that of the stored data.

    The file gets the identity from a backup in the directory that the parameter ``backups`` names.
    """
    if lacking := missing_parameters(parameters, "backups"):
        return Refusal(lacking)
    identity = DataIdentity(cluster)
    if identity.system_account is None:
        return Refusal("the stores do not show which system account is right")
    directory = parameters["backups"]
    steps = []
    for node, file in _foreign_files(cluster, identity):
        # the saved file gets a name beside the present one, because paths in its directory must stay as they are
        saved_location = f"{_location(node, file)} (saved)"
        source = {"from": saved_location, "backups": directory, "system": identity.system_account}
        steps.append(_step(RESTORE_SAVED_IDENTITY, node, file, "the newest backup that has it", source))
    return _refuse_other_files(cluster, identity) or tuple(steps)


def _foreign_files(cluster: Cluster, identity: DataIdentity) -> Iterator[tuple[Node, str]]:
    """Yield the node and the name of each configuration file whose identity is not that of the stored data."""
    for name, files in identity.foreign_files.items():
        for file in files:
            yield node_of(cluster, name), file


def _refuse_other_files(cluster: Cluster, identity: DataIdentity) -> Refusal | None:
    """Refuse if a node has a part of its identity in a further file, which an edit of nats.config does not restore."""
    for node, file in _foreign_files(cluster, identity):
        if file != NATS_CONFIG:
            continue
        config = node.nats_config.get()
        places = [operator.where for operator in config.operators] + [entry.where for entry in config.preload]
        for place in places:
            if not place.startswith(f"{config.path}:"):
                return Refusal(f"the identity of {node.name} is in a further file. Restore {place} by hand")
    return None


def _location(node: Node, file: str) -> str:
    config = node.nats_config if file == NATS_CONFIG else node.symphony_config
    return location_of(node, config.value.path if isinstance(config, Seen) else file)


def _step(
    action: str, node: Node, file: str, source_description: str, source_parameters: Mapping[str, str]
) -> ActionStep:
    """Return the step that gives a node's ``file`` the identity from another source, such as a peer or a backup."""
    path = _location(node, file)
    changed_keys = "operator, system_account and resolver_preload" if file == NATS_CONFIG else "all but network.uiport"
    parameters = {"file": file, "path": path, "operation": TAKE_IDENTITY, "node": node.name, **source_parameters}
    return ActionStep(
        action=action,
        parameters=tuple(parameters.items()),
        title=f"Restore the identity in {file} on {node.name}",
        where=path,
        changes=(f"{changed_keys}: from {source_description}", "the old file is kept next to it"),
        risk=Risk.SAFE,
    )


async def _apply_from_backup(step: ActionStep, action_io: ActionIO) -> str:
    saved_files = await cast("StepIO", action_io).saved_identity(step["backups"], step["system"], step["node"])
    return await apply_edit(step, action_io, saved_files[step["file"]])


restore_from_peer = Action(
    name=RESTORE_IDENTITY,
    title="Give configuration files the identity of another node",
    plan=_plan_from_peer,
    apply=apply_edit,
    undo=undo_edit,
    needs_quorum=False,
    repairs_identity=True,
    is_batchable=True,
    edits_configuration=True,
    reveals_faults=True,
)

restore_from_backup = replace(
    restore_from_peer,
    name=RESTORE_SAVED_IDENTITY,
    title="Give configuration files the identity in a backup",
    plan=_plan_from_backup,
    apply=_apply_from_backup,
    # a dry run could not open the backup
    edits_configuration=False,
)
