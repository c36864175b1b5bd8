"""The preconditions of a remedy: what its steps read must not be known to be missing or damaged."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable
from typing import Final

from msgspec import Struct

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.finding import Causes
from symphony_doctor.model.identity import Token
from symphony_doctor.model.jetstream import unlisted_accounts
from symphony_doctor.model.steps import (
    AnyStep,
    ChangeOwner,
    CopyConfiguration,
    CopyFiles,
    DeriveConfiguration,
    Edit,
    MakeDirectory,
    Move,
    MoveAside,
    Nats,
    Restart,
    Run,
    Start,
    Verbatim,
)
from symphony_doctor.safety.data_identity import DataIdentity, identity_in
from symphony_doctor.safety.file_damage import NATS
from symphony_doctor.safety.node_store import has_vanished_store
from symphony_doctor.safety.unit_faults import blocking_unit_fault

_STREAM_DIRECTORY: Final = re.compile(r"/([^/]+)/streams/([^/]+)")
_CHECK_OF_UNITS: Final = "CF016"
"""The check that reports a wrong systemd unit of a node."""

_CHECKS_OF_FILES: Final = ("CF001", "DL008", "ID008", "ID009", "JS038")
"""The checks that report missing or foreign files of a node."""


class PreconditionCheck(Struct, frozen=True):
    """The ``steps`` of a remedy without those that have nothing to do, and its first unmet precondition, if any."""

    steps: tuple[AnyStep, ...]
    failed_precondition: str = ""
    causes: Causes = frozenset()


def check_preconditions(cluster: Cluster, steps: Iterable[AnyStep]) -> PreconditionCheck:
    """Check whether the steps of a remedy rely on a file or a node that is known to be missing or damaged.

    Return the first such unmet precondition, with the checks that can report its cause, and no steps. If there is none,
    return the steps, except those that would move an absent path aside.
    """
    needed_steps: list[AnyStep] = []
    changed_nodes: set[str | None] = set()
    identity = DataIdentity(cluster)
    for step in steps:
        # the node whose files the step reads; None if an earlier step changes them, because the evidence is then
        # outdated
        input_node = _unchanged_input_node(cluster, step, changed_nodes)
        if _has_nothing_to_move(step, input_node):
            continue
        # a fault of the node's systemd unit is reported by another check than the faults of files below
        if unit_fault := _wrong_unit(cluster, step):
            return PreconditionCheck(
                steps=(), failed_precondition=unit_fault, causes=frozenset({(_CHECK_OF_UNITS, step.node or "")})
            )
        unmet_precondition = (
            _unusable_preferred_leader(cluster, step, changed_nodes)
            or _wrong_identity(cluster, identity, step, needed_steps)
            or _unreadable_input(input_node, step)
        )
        if unmet_precondition:
            causes = frozenset((code, _input_node_name(step)) for code in _CHECKS_OF_FILES)
            return PreconditionCheck(steps=(), failed_precondition=unmet_precondition, causes=causes)
        needed_steps.append(step)
        changed_nodes |= _nodes_getting_files(step)
    return PreconditionCheck(tuple(needed_steps))


def _input_node_name(step: AnyStep) -> str:
    """Return the name of the node whose files a step reads; empty if the step has no node."""
    return step.source if isinstance(step, CopyConfiguration) else step.node or ""


def _unchanged_input_node(cluster: Cluster, step: AnyStep, changed_nodes: set[str | None]) -> Node | None:
    """Return the node whose files a step reads; ``None`` if it is unknown or one of the ``changed_nodes``.

    An earlier step may have created files on a changed node, so what the doctor has read there no longer counts.
    """
    name = step.source if isinstance(step, CopyConfiguration) else step.node
    return None if name in changed_nodes else cluster.node(name or "")


def _has_nothing_to_move(step: AnyStep, node: Node | None) -> bool:
    """Tell whether a step would move aside a path that is known not to exist on its node."""
    return isinstance(step, MoveAside) and node is not None and _is_absent(node, step.path)


def _nodes_getting_files(step: AnyStep) -> set[str | None]:
    """Return the node on which a step can create files, as a set; empty if the step creates none."""
    if isinstance(step, CopyFiles):
        return {step.to}
    return {step.node} if _can_create_files(step) else set()


def _wrong_unit(cluster: Cluster, step: AnyStep) -> str:
    """Return why a step cannot rely on the unit of its node; else an empty string."""
    node = cluster.node(step.node or "") if isinstance(step, Start | Restart | ChangeOwner) else None
    return blocking_unit_fault(cluster, node) if node is not None else ""


def _wrong_identity(cluster: Cluster, identity: DataIdentity, step: AnyStep, earlier: Iterable[AnyStep]) -> str:
    """Return why a step would start a node with an identity that locks clients out; else an empty string.

    Only a start that is marked as prepared is judged here, because a prediction judges all other starts. The start
    is fine if one of the ``earlier`` steps corrects the identity of the node.
    """
    node = cluster.node(step.node or "") if isinstance(step, Start) and step.is_prepared else None
    if node is None or any(_corrects_identity(node, earlier_step) for earlier_step in earlier):
        return ""
    if node.name in identity.foreign_files:
        return f"the files of {node.name} have another identity than its data"
    if identity.locked_out(node):
        return f"the operator JWT in nats.config of {node.name} does not trust all accounts with streams"
    return ""


def _corrects_identity(node: Node, step: AnyStep) -> bool:
    """Tell whether a step gives a node other files, or gives its meta group to the system account in its files."""
    if step.node != node.name:
        return False
    written_identity = identity_in(node, NATS)
    if isinstance(step, Move) and isinstance(step.target, str) and written_identity is not None:
        return posixpath.basename(step.target) == written_identity.system_account
    return isinstance(step, CopyConfiguration)


def _can_create_files(step: AnyStep) -> bool:
    """Tell whether a step can create files that later steps read on its node. Moving a path aside does not count."""
    if isinstance(step, Move):
        return not isinstance(step, MoveAside)
    kinds = (Start, Restart, MakeDirectory, CopyConfiguration, DeriveConfiguration, Run, Verbatim)
    return isinstance(step, kinds) and not step.only_reads


def _unreadable_input(node: Node | None, step: AnyStep) -> str:
    """Return why a step cannot read its input files on a node; empty if no evidence shows such a fault.

    The inputs are the configuration files to copy or to edit automatically, a JWT file that ``nats`` sends, and the
    paths to move or copy.
    """
    if node is None:
        return ""
    if isinstance(step, CopyConfiguration):
        return _absent_file(node, ("nats.config", "symphony.config"))
    if isinstance(step, Edit) and step.change is not None:
        return _absent_file(node, step.files)
    if isinstance(step, Nats) and isinstance(step.input, str):
        return _unusable_jwt(node, step.input)
    return _absent_path(node, _required_paths(step))


def _required_paths(step: AnyStep) -> list[str]:
    """Return the paths that must exist before a remedy begins, so that one of its steps can move or copy them.

    A step that moves a path aside needs none, because it is skipped if the path is absent. A path that is not a string
    stands for a backup, which an earlier step creates.
    """
    if not isinstance(step, Move | CopyFiles) or isinstance(step, MoveAside) or not isinstance(step.path, str):
        return []
    if isinstance(step, CopyFiles) and step.members:
        return [posixpath.join(step.path, name) for name in step.members]
    return [step.path]


def _absent_path(node: Node, paths: Iterable[str]) -> str:
    """Return a clause on the first path that a node lacks or that is in its vanished store; else an empty string."""
    for path in paths:
        if _is_absent(node, path):
            return f"{path} does not exist on {node.name}"
        if has_vanished_store(node) and _is_same_tree(path, node.store.where):
            return f"the store of {node.name} has vanished"
    return ""


def _absent_file(node: Node, names: Iterable[str]) -> str:
    """Return a clause on the first of these configuration files that a node is known to lack; else an empty string."""
    files = {"nats.config": node.nats_config, "symphony.config": node.symphony_config}
    for name in names:
        file = files.get(name)
        if isinstance(file, Missing) and file.is_absence:
            return f"{name} does not exist on {node.name}"
    return ""


def _unusable_jwt(node: Node, path: str) -> str:
    """Return why a JWT file in a node's resolver directory cannot be pushed: it is absent or unreadable.

    Empty for a usable file, for any other path, and if the directory was not read completely.
    """
    files = node.account_files
    if isinstance(files, Missing) or files.lacking:
        return ""
    is_resolver_file = path.startswith(f"{files.where}/") and path.endswith(".jwt")
    if not is_resolver_file:
        return ""
    account = posixpath.basename(path).removesuffix(".jwt")
    tokens = [file.token for file in files.value if file.account == account]
    if not tokens:
        return f"{path} does not exist on {node.name}"
    return "" if isinstance(tokens[0], Token) else f"{path} on {node.name} is not a readable JWT"


def _unusable_preferred_leader(cluster: Cluster, step: AnyStep, changed_nodes: set[str | None]) -> str:
    """Return why the node that a ``nats`` step prefers as a stream's leader cannot lead; else an empty string.

    ``changed_nodes`` are not judged, because earlier steps may have started or repaired them.
    """
    if not isinstance(step, Nats) or "--preferred" not in step.options:
        return ""
    server_name = step.options[step.options.index("--preferred") + 1]
    for node in cluster.nodes:
        if node.peer_name == server_name and node.name not in changed_nodes:
            if node.is_down:
                return f"{node.name} is down"
            if has_vanished_store(node):
                return f"the store of {node.name} has vanished"
    return ""


def _is_absent(node: Node, path: str) -> bool:
    """Tell whether the evidence shows that a path does not exist on a node."""
    listings = (node.store, node.stream_directories, node.account_files)
    absent_directories = [listing.where for listing in listings if isinstance(listing, Missing) and listing.is_absence]
    if isinstance(node.store, Seen) and node.store.value.is_absent:
        absent_directories.append(node.store.value.path)
    if any(_is_within(path, directory) for directory in absent_directories if directory):
        return True
    return _lacks_stream(node, path)


def _lacks_stream(node: Node, path: str) -> bool:
    """Tell whether a path lies in the directory of a stream that the store of a node is known to lack."""
    directories = node.stream_directories
    if isinstance(directories, Missing) or not path.startswith(f"{directories.where}/"):
        return False
    match = _STREAM_DIRECTORY.match(path.removeprefix(directories.where))
    if match is None:
        return False
    account, stream = match.groups()
    if account in unlisted_accounts(directories):
        return False
    return not any(directory.account == account and directory.name == stream for directory in directories.value)


def _is_within(path: str, directory: str) -> bool:
    return f"{posixpath.normpath(path)}/".startswith(f"{posixpath.normpath(directory)}/")


def _is_same_tree(path: str, store: str) -> bool:
    """Tell whether a path is the directory ``store``, lies below it, or is its parent, the store_dir."""
    return _is_within(path, store) or posixpath.normpath(path) == posixpath.dirname(posixpath.normpath(store))
