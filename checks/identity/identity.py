"""The cryptographic identity: one operator, one system account, one set of preloaded accounts."""

from __future__ import annotations

from collections.abc import Generator, Mapping

from symphony_doctor.api import (
    Because,
    Cluster,
    DamagedFiles,
    Doctor,
    Evidence,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Missing,
    Node,
    OperatorIdentity,
    Reason,
    Remedy,
    RequestEffect,
    Same,
    Seen,
    Severity,
    Subject,
    check,
    groups,
    plural,
)
from symphony_doctor.internal_api import DataIdentity, doctor_command, items_of, node_finding, node_of, require

from ..common.causes import REPLACED_IDENTITY, anywhere, on_same_node
from ..common.unread import find_out, if_outvoted, unread
from ..common.wording import differing, listing, related_nodes, short_key, side_by_side, token_text, usual, verb
from ..remedies.identities import (
    group_to_keep,
    join_arguments,
    nodes_with_unknown_data,
    share_identity,
    source_of,
    weight,
)

_WIZARD = Because("ID004", Same.NODES)
_UNSAVED = Because("DL001", Same.CLUSTER)
"""Streams that the next start would destroy: the procedure that saves them gives all nodes one identity."""

_REJECTIONS: dict[Reason | None, str] = {
    Reason.IDENTITY_REFUSED: "the user is rejected",
    Reason.NOT_SYSTEM_ACCOUNT: "the user is not of its system account",
}


@check(
    "ID001",
    name="operator-mismatch",
    severity=Severity.CRITICAL,
    needs=(Kind.OPERATOR,),
    explained_by=(*REPLACED_IDENTITY, _UNSAVED, _WIZARD),
    compares=True,
    affects_requests=RequestEffect.LIKELY,
    from_damaged_files=DamagedFiles.SETTINGS,
)
def operator_mismatch(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The nodes have different operators: split brain.

    What it means: the nodes have different trust roots. They do not accept each other's accounts and do not replicate
    (specification, Troubleshooting: Split brain).

    How it is seen: the operator's public key in VARZ of each running server, else in nats.config.

    What else it could be: a directory of another cluster was given to --node.

    By hand: keep the identity of the node that has the data. Stop each other node, move its accounts/ aside, copy
    accounts/, symphony.config and nats.config there, adjust the networking, and start it.

    Verify: `symphony-doctor run` shows no ID001, and ROUTEZ of every server lists all others.
    """
    operators = yield from require(cluster, lambda node: node.operator)
    node_groups = groups(operators, lambda operator: frozenset(operator.keys))
    if len(node_groups) <= 1:
        return  # all nodes agree

    # the group whose operator all should get: usually the one with the data, else the largest
    nodes_to_keep = group_to_keep(cluster, node_groups)
    nodes_to_change = tuple(sorted(set(operators) - set(nodes_to_keep)))
    # the finding names the nodes to change, or all nodes if no group is the largest
    suspects = _suspect_nodes(node_groups, nodes_to_change)
    descriptions = {node: _describe_operator(seen.value) for node, seen in operators.items()}
    remedy = share_identity(cluster, nodes_to_keep, nodes_to_change)
    yield node_finding(
        title=f"The nodes have {len(node_groups)} different operators and no common trust root",
        detail="Servers that run with different operators do not share data or accounts (split brain).",
        subject=Subject("cluster", "operator"),
        nodes=suspects,
        evidence=side_by_side(operators, descriptions, usual(node_groups, descriptions)),
        # if unread nodes could still show that the suspects are right, the remedy is to read those instead
        remedies=if_outvoted(cluster, Kind.OPERATOR, suspects, remedy),
    )


def _suspect_nodes(node_groups: list[tuple[str, ...]], nodes_to_change: tuple[str, ...]) -> tuple[str, ...]:
    """Return the nodes that a finding on different identities names: all of them if no group is the largest."""
    largest, second_largest, *_ = node_groups
    return nodes_to_change if len(largest) > len(second_largest) else differing(node_groups)


def _describe_operator(operator: OperatorIdentity) -> str:
    if operator.tokens:
        return ", ".join(map(token_text, operator.tokens))
    return ", ".join(map(short_key, operator.keys))


@check(
    "ID002",
    name="system-account-mismatch",
    severity=Severity.CRITICAL,
    needs=(Kind.SYSTEM_ACCOUNT,),
    explained_by=(*REPLACED_IDENTITY, _UNSAVED, _WIZARD, *on_same_node("ID001")),
    compares=True,
    affects_requests=RequestEffect.LIKELY,
    from_damaged_files=DamagedFiles.SETTINGS,
)
def system_account_mismatch(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The nodes have different system accounts: JetStream cannot form one meta group.

    What it means: Raft groups use the system account. Servers with different system accounts stay connected, but never
    elect a common leader: split brain.

    How it is seen: system_account in VARZ of each running server, else in nats.config, else in the
    operator's JWT.

    What else it could be: a directory of another cluster was given to --node.

    By hand: set system_account to the account whose meta group knows the streams. With another account, a server
    creates a new meta group and deletes every stream 30 s after its start.

    Verify: `nats server report jetstream` shows one meta leader for all nodes.
    """
    system_accounts = yield from require(cluster, lambda node: node.system_account)
    node_groups = groups(system_accounts, lambda account: account)
    if len(node_groups) <= 1:
        return  # all nodes agree

    # the group whose system account all should get: usually the one with the data, else the largest
    nodes_to_keep = group_to_keep(cluster, node_groups)
    nodes_to_change = tuple(sorted(set(system_accounts) - set(nodes_to_keep)))
    # the finding names the nodes to change, or all nodes if no group is the largest
    suspects = _suspect_nodes(node_groups, nodes_to_change)
    descriptions = {node: short_key(seen.value) for node, seen in system_accounts.items()}
    remedy = share_identity(cluster, nodes_to_keep, nodes_to_change)
    yield node_finding(
        title=f"{listing(suspects)} {verb(len(suspects), 'has', 'have')} a different system account",
        detail="Nodes with different system accounts cannot form one JetStream meta group (split brain).",
        subject=Subject("cluster", "system_account"),
        nodes=suspects,
        evidence=side_by_side(system_accounts, descriptions, usual(node_groups, descriptions)),
        # if unread nodes could still show that the suspects are right, the remedy is to read those instead
        remedies=if_outvoted(cluster, Kind.SYSTEM_ACCOUNT, suspects, remedy),
    )


@check(
    "ID004",
    name="wizard-per-node",
    severity=Severity.CRITICAL,
    needs=(Kind.OPERATOR, Kind.SYSTEM_ACCOUNT),
    explained_by=(_UNSAVED,),
    compares=True,
    affects_requests=RequestEffect.LIKELY,
)
def wizard_per_node(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The setup wizard ran separately on a node: its identity differs from the other nodes.

    What it means: each run of the wizard creates its own operator, accounts, seeds and storage salt. Nodes that were
    set up this way cannot replicate or authenticate each other's accounts (specification, Setting Up a Cluster).

    How it is seen: a node shares neither its operator, nor its system account, nor a preloaded account
    with any other node. A node whose own data has another identity is left to ID008 and ID009.

    What else it could be: a directory of another cluster was given to --node.

    By hand: keep the identity of the node that has the data, even if most nodes have another identity. Stop each other
    node, move its storage/ and accounts/ aside, copy accounts/, symphony.config and nats.config there, adjust the
    networking, and start it. Back up streams that only the other nodes have before, and restore them afterwards. With
    the node that has the data as the first one, `symphony-doctor join` does all of this and keeps its streams.

    Verify: `symphony-doctor run` shows none of ID001 to ID004.
    """
    operators = yield from require(cluster, lambda node: node.operator)
    system_accounts = yield from require(cluster, lambda node: node.system_account)
    keys_by_node = _keys_from_wizard(cluster, operators, system_accounts)
    # nodes that share any key come from the same run of the wizard
    node_groups = related_nodes(keys_by_node)
    if len(node_groups) <= 1:
        return

    # the group whose identity all should get: usually the one with the data, else the largest
    nodes_to_keep = group_to_keep(cluster, node_groups)
    source_node = source_of(cluster, nodes_to_keep)
    nodes_to_change = tuple(sorted(set(keys_by_node) - set(nodes_to_keep)))
    expected = _describe_operator(operators[source_node].value)
    evidence = []
    for name in sorted(keys_by_node):
        actual = f"{_describe_operator(operators[name].value)}, system account {short_key(system_accounts[name].value)}"
        evidence.append(EvidenceEntry(name, operators[name].where, expected, actual))
    advice = _advice_on_identity(cluster, nodes_to_keep, nodes_to_change, source_node)
    remedies = (share_identity(cluster, nodes_to_keep, nodes_to_change), *_join_remedies(cluster, source_node))
    yield node_finding(
        title=f"The setup wizard ran separately on {listing(nodes_to_change)}: "
        f"the cluster has {len(node_groups)} identities",
        detail=f"Operator, system account and preloaded accounts of {listing(nodes_to_change)} all differ from "
        f"those of {listing(nodes_to_keep)}. {advice}",
        subject=Subject("cluster", "identity"),
        nodes=nodes_to_change,
        evidence=evidence,
        # if unread nodes could still show that these nodes are right, the remedy is to read those instead
        remedies=if_outvoted(cluster, Kind.OPERATOR, nodes_to_change, *remedies),
    )


def _keys_from_wizard(
    cluster: Cluster, operators: Mapping[str, Seen[OperatorIdentity]], system_accounts: Mapping[str, Seen[str]]
) -> dict[str, frozenset[str]]:
    """Return the keys that the setup wizard created for each node: operator, system account and preloaded accounts.

    A node is left out if its files or its server have another identity than its stored data. That identity was put
    there later, so it does not come from the node's own run of the wizard.
    """
    data_identity = DataIdentity(cluster)
    with_replaced_identity = {*data_identity.foreign_files, *data_identity.foreign_servers}
    keys_by_node = {}
    for name, operator in operators.items():
        if name in system_accounts and name not in with_replaced_identity:
            preloaded = [entry.account for entry in items_of(node_of(cluster, name).preload)]
            keys_by_node[name] = frozenset({*operator.value.keys, system_accounts[name].value, *preloaded})
    return keys_by_node


@check(
    "ID007",
    name="identity-rejected",
    severity=Severity.CRITICAL,
    needs=(Kind.SERVER,),
    explained_by=(
        *REPLACED_IDENTITY,
        _UNSAVED,
        *anywhere("ID004", "ID001", "ID002", "ID003", "ID005", "ID006", "CF008"),
        *on_same_node("AC001", "AC002", "AC003", "AC009", "CF004", "CF006"),
    ),
    compares=True,
)
def identity_rejected(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A node rejects a user that other nodes accept.

    What it means: the nodes have different operators or accounts, so they cannot authenticate each other's users
    (specification, Troubleshooting: Split brain). The usual cause is a setup wizard that ran on each node.

    How it is seen: the doctor makes a user from a seed in symphony.config, and logs in to every node. A node with
    another system account may accept a system user, but as an ordinary one.

    What else it could be: the account has a new signing key, and its JWT has not reached that node yet.

    By hand: compare the operator and the accounts in nats.config of all nodes. Do not replace an identity before you
    know which node has the data.

    Verify: `symphony-doctor run` shows no ID007.
    """
    logins = {node.name: _login_result(node) for node in cluster.nodes}
    accepting_nodes = [name for name, login in logins.items() if isinstance(login, Seen)]
    rejections = yield from _proven_rejections(logins, is_accepted_elsewhere=bool(accepting_nodes))
    if not rejections:
        return

    nodes_to_read = unread(cluster, Kind.NATS_CONFIG)
    if nodes_to_read:
        remedy = find_out(cluster, nodes_to_read, "which identity has the data")
    else:
        remedy = Remedy("Compare the identities of all nodes: the one to keep depends on their data", ())
    yield node_finding(
        title=f"{listing(rejections)} {verb(len(rejections), 'rejects', 'reject')} "
        f"the identity of {listing(accepting_nodes)}",
        detail="The same user got different access. The nodes may have separate identities (split brain).",
        subject=Subject("cluster", "login"),
        evidence=(
            EvidenceEntry(name, rejection.where, "the same access", _REJECTIONS[rejection.reason])
            for name, rejection in rejections.items()
        ),
        remedies=remedy,
    )


def _proven_rejections(
    logins: Mapping[str, object], *, is_accepted_elsewhere: bool
) -> Generator[Gap, None, dict[str, Missing]]:
    """Return the failed logins that prove a different identity, by node. Yield a gap for each other failed login.

    A rejection is proof only if another node accepts the same user. Otherwise the user itself may be invalid.
    """
    rejections: dict[str, Missing] = {}
    for name, login in logins.items():
        if not isinstance(login, Missing):
            continue
        if is_accepted_elsewhere and login.reason in _REJECTIONS:
            rejections[name] = login
        else:
            yield Gap(name, login)
    return rejections


def _login_result(node: Node) -> Evidence[object]:
    """Return the evidence that shows whether a node accepts the doctor's user.

    A rejection and the ping come before the server's report, because the monitoring port responds to any identity.
    """
    if isinstance(node.server, Missing) and node.server.reason in _REJECTIONS:
        return node.server
    if isinstance(node.ping, Seen) or node.ping.reason in _REJECTIONS:
        return node.ping
    return node.server


def _join_remedies(cluster: Cluster, primary: str) -> tuple[Remedy, ...]:
    """Return the remedy that lets `join` give all nodes the identity of ``primary``; nothing if it cannot be used."""
    arguments = join_arguments(cluster, primary)
    if arguments is None:
        return ()
    return (
        Remedy(
            f"Use {doctor_command('join')} to give all nodes the identity and data of {primary}",
            (Doctor("join", (*arguments, "--dry-run")),),
            preconditions=("Check its plan",),
        ),
    )


def _advice_on_identity(
    cluster: Cluster, nodes_to_keep: tuple[str, ...], other_nodes: tuple[str, ...], source_node: str
) -> str:
    """Return the sentences that tell the operator why to keep the identity of ``source_node``, or to be careful.

    The data decides first, then the number of nodes. No identity is recommended while relevant nodes are unread.
    """
    unread_nodes = nodes_with_unknown_data(cluster, (*nodes_to_keep, *other_nodes))
    if not unread_nodes and len(nodes_to_keep) < cluster.majority:
        # without a majority, an unread node could still change which identity is the most common
        unread_nodes = unread(cluster, Kind.OPERATOR)
    if unread_nodes:
        return (
            f"The doctor could not read the data of {listing(unread_nodes)}. "
            "Do not replace an identity before you know it."
        )

    # the amounts of data compare by their numbers of streams first, and then by their messages
    kept_data = weight(cluster, nodes_to_keep)
    other_data = weight(cluster, other_nodes)
    streams = plural(kept_data.all_streams, "stream")
    if kept_data > other_data:
        has_as_many_streams = (
            kept_data.user_streams == other_data.user_streams and kept_data.all_streams == other_data.all_streams
        )
        if has_as_many_streams:
            return f"Keep the identity of {source_node}, which has the most messages."
        return f"Keep the identity of {source_node}, which has the most data ({streams})."
    if len(nodes_to_keep) > len(other_nodes):
        return f"Keep the identity of {source_node}, which most nodes have."
    if kept_data.all_streams:
        return f"The other nodes have as much data as {source_node} ({streams}). Choose with care."
    return "The doctor found no data. Keep the identity of the node that was set up first."
