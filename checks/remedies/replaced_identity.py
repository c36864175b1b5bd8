"""Remedies for files and servers that have another identity than the data on their nodes."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import chain

from msgspec.structs import replace
from symphony_doctor.api import (
    AnyStep,
    BackupLocation,
    BackupSummary,
    Cluster,
    Edit,
    Kind,
    Move,
    MoveAside,
    Node,
    Remedy,
    Risk,
    Seen,
    configured_system_account,
    former_system_account,
    is_account_key,
)
from symphony_doctor.internal_api import (
    RESTORE_IDENTITY,
    RESTORE_SAVED_IDENTITY,
    DataIdentity,
    node_of,
    object_with_config,
)

from ..common.unread import read_first
from ..common.wording import listing, verb
from .paths import account_keys, accounts_of, part_backup_path, store_of
from .procedures import name_or_count, step, while_stopped

_IDENTITY_PARTS = {
    "symphony.config": "all of symphony.config",
    "nats.config": "operator, system_account and resolver_preload in nats.config",
}


def restore_identity(cluster: Cluster, identity: DataIdentity) -> tuple[Remedy, ...]:
    """Return the remedies for configuration files that have another identity than the data.

    The main one restores the files and restarts nothing. If `fix` knows no source for them, reading the files of the
    other nodes comes first. If only the system account is new on all nodes, an alternative lets the operator keep it.
    """
    restore = _restore_files(cluster, identity)
    read_other_files = read_first(cluster, Kind.NATS_CONFIG, "whether they have the right identity")
    if restore.action is None and read_other_files:
        return (*read_other_files, restore)
    names = tuple(identity.foreign_files)
    are_all_nodes_affected = len(names) == cluster.size
    keep_new_account = move_meta_group(cluster, identity, names) if are_all_nodes_affected else None
    if keep_new_account is None:
        return (restore,)
    # `fix` takes this way only if the operator chooses it, with --value-of and one of these nodes
    condition = "you have changed system_account on purpose"
    return restore, replace(keep_new_account, condition=condition, is_choice=True, is_alternative=True, values_of=names)


def _restore_files(cluster: Cluster, identity: DataIdentity) -> Remedy:
    """Return the remedy for configuration files whose identity (operator and accounts) is not that of the stored data.

    The remedy restores the identity from the first source that is available: a node with intact files, or the newest
    backup that has it. If there is neither, the operator must find an earlier version of the files by hand.
    """
    files_by_node = identity.foreign_files
    # the object of Kubernetes, such as a Secret, from which a pod mounts its files
    object_by_node = {name: object_with_config(node_of(cluster, name)) for name in files_by_node}
    is_mounted = all(object_by_node.values())
    node_by_place = _first_node_by_place(object_by_node)
    places = f"of {listing(sorted(node_by_place))}" if is_mounted else f"on {listing(files_by_node)}"
    goal = f"Restore the identity in {listing(_file_names(files_by_node))} {places}"
    edits = _identity_edits(files_by_node, sorted(node_by_place.values()))
    # Once the files are right, check ID009 reports each server that still runs with the wrong identity.
    later_checks = ("ID009",) if identity.foreign_servers else ()
    if identity.intact_nodes:
        source = identity.intact_nodes[0]
        title = f"{goal} from {source}"
        return Remedy(title, edits, action=RESTORE_IDENTITY, parameters=(("from", source),), brings=later_checks)

    system_account = identity.system_account
    backups = _backups_with_identity(cluster, system_account)
    # `fix` changes no object of Kubernetes, so it cannot restore mounted files from a backup
    if not backups or system_account is None or is_mounted:
        search_hints = _search_hints(cluster, system_account, is_mounted=is_mounted)
        return Remedy(f"{goal} from an earlier version of your deployment", edits, preconditions=search_hints)
    directory = cluster.backups.get().directory
    newest_backup = backups[0]
    return Remedy(
        f"{goal} from a backup in {directory}",
        edits,
        action=RESTORE_SAVED_IDENTITY,
        parameters=(("backups", directory),),
        preconditions=(_decryption_hint(newest_backup),),
        brings=later_checks,
    )


def _search_hints(cluster: Cluster, system_account: str | None, *, is_mounted: bool) -> tuple[str, ...]:
    """Return hints on how to recognize and find the lost configuration files; none if their account is unknown."""
    if not system_account:
        return ()
    return f"Find files with system_account {system_account}", _backup_hint(cluster, is_mounted=is_mounted)


def _decryption_hint(backup: BackupSummary) -> str:
    """Return a sentence on the secret that the operator needs to decrypt a backup."""
    if backup.needs_key:
        return "Have its key ready: `fix` needs --key FILE"
    return "Have its passphrase ready: `fix` asks for it"


def _first_node_by_place(object_by_node: Mapping[str, str]) -> dict[str, str]:
    """Return one node for each place that has configuration files: an object of Kubernetes, or else the node itself.

    Pods that share an object, such as a Secret, need only one edit, so only the first of them is returned.
    """
    node_by_place: dict[str, str] = {}
    for name, kubernetes_object in object_by_node.items():
        node_by_place.setdefault(kubernetes_object or name, name)
    return node_by_place


def _file_names(files_by_node: Mapping[str, tuple[str, ...]]) -> list[str]:
    """Return the distinct names of the files, symphony.config before nats.config."""
    return sorted(set(chain.from_iterable(files_by_node.values())), reverse=True)


def _identity_edits(files_by_node: Mapping[str, tuple[str, ...]], names: Iterable[str]) -> tuple[Edit, ...]:
    """Return for each of the nodes ``names`` the edit that restores the identity in its files."""
    heading = "Restore " + ", and ".join(_IDENTITY_PARTS[file] for file in _file_names(files_by_node))
    return tuple(Edit(files_by_node[name], node=name, heading=heading) for name in names)


def _backup_hint(cluster: Cluster, *, is_mounted: bool) -> str:
    """Return a sentence on whether, and how, a backup can supply the lost configuration files."""
    if is_mounted:
        # `fix` changes no object of Kubernetes
        return "If a backup has them, write them to an empty directory with `backup restore-node`"
    if isinstance(cluster.backups, Seen):
        return f"Look elsewhere than in {cluster.backups.value.directory}: no backup there has them"
    return "If a backup of the doctor has them, use `fix --backup DIR`"


def _backups_with_identity(cluster: Cluster, system_account: str | None) -> list[BackupSummary]:
    """Return the backups of the cluster that have configuration files, the newest first."""
    if not isinstance(cluster.backups, Seen):
        return []
    backups = (*cluster.backups.value.complete, *cluster.backups.value.unusable)
    usable = [backup for backup in backups if backup.has_identity and backup.system_account == system_account]
    return sorted(usable, key=lambda backup: -backup.started_at)


def move_meta_group(cluster: Cluster, identity: DataIdentity, names: tuple[str, ...]) -> Remedy | None:
    """Return the remedy that renames the meta group's directory after nats.config got another system account.

    A server stores the state of the meta group in a directory that is named after the system account, so it does not
    find that state under the new account. Return ``None`` unless all the named nodes have changed from the same old
    account to the same new one, and all accounts with data can still log in afterwards.
    """
    nodes = [node_of(cluster, name) for name in names]
    former_accounts = {former_system_account(node) for node in nodes}
    have_all_changed = None not in former_accounts
    if not have_all_changed or not all(map(identity.accepts_all_data, nodes)):
        return None
    old_account = _common_account_key(former_accounts)
    new_account = _common_account_key({configured_system_account(node.nats_config.get()) for node in nodes})
    if old_account is None or new_account is None:
        return None

    moves: list[AnyStep] = []
    for node in nodes:
        renaming = _rename_account_directory(node, old_account, new_account)
        moves += step("2. Rename the directory of the system account", *renaming, node=node.name)
    login_hint = ", with credentials of the new system account"
    return Remedy(
        f"Stop {name_or_count(names)}, and rename the directory of the former system_account, which has the state "
        "of the meta group, before the next start",
        while_stopped(names, *moves, stop="these nodes", start="all nodes", wait=login_hint),
        Risk.DISRUPTIVE,
    )


def _common_account_key(accounts: set[str | None]) -> str | None:
    """Return the only account in a set, or ``None`` if the set has several, or its value is not an account key.

    The key becomes a part of a path, so arbitrary text from a configuration file is not accepted.
    """
    if len(accounts) != 1:
        return None
    (account,) = accounts
    return account if account and is_account_key(account) else None


def _rename_account_directory(node: Node, old_account: str, new_account: str) -> Iterator[AnyStep]:
    """Yield the steps that rename an account's directory in a store. A directory of the new name is moved aside."""
    store = store_of(node)
    if isinstance(node.store, Seen) and new_account in node.store.value.accounts:
        yield MoveAside(f"{store}/{new_account}", part_backup_path(node, new_account))
    yield Move(f"{store}/{old_account}", f"{store}/{new_account}")


def restart_with_own_identity(cluster: Cluster, identity: DataIdentity) -> Remedy:
    """Return the remedy for servers that run with another identity (operator and accounts) than that of their data.

    It stops them, moves aside the accounts that they have stored for the other identity, and starts them again. If
    the files of one of them are still wrong, a restart would load the wrong identity again. The remedy then has no
    steps, and waits for the repair of these files (ID008).
    """
    names = identity.foreign_servers
    if not identity.foreign_files.keys().isdisjoint(names):
        return Remedy(f"Let `fix` restart {listing(names)}", (), after=("ID008",))
    moves: list[AnyStep] = []
    for name in names:
        if node_moves := tuple(_move_foreign_accounts(node_of(cluster, name), identity)):
            moves += step("2. Move the accounts of the other identity aside", *node_moves, node=name)
    return Remedy(
        f"Stop {listing(names)}, move the accounts of the other identity aside, and start "
        f"{verb(len(names), 'it', 'them')} again",
        while_stopped(names, *moves),
        Risk.DISRUPTIVE,
    )


def _move_foreign_accounts(node: Node, identity: DataIdentity) -> Iterator[MoveAside]:
    """Yield the steps that move aside the directories and the JWTs of another identity. The JWTs would spread."""
    stored_accounts = node.store.value.accounts if isinstance(node.store, Seen) else ()
    for account in filter(is_account_key, identity.foreign_accounts(node)):
        if account in stored_accounts:
            yield MoveAside(f"{store_of(node)}/{account}", part_backup_path(node, account))
        if account in account_keys(node):
            jwt_file = f"{accounts_of(node)}/{account}.jwt"
            yield MoveAside(jwt_file, BackupLocation(jwt_file))
