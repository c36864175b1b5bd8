"""The cryptographic identity: one operator, one system account, one set of preloaded accounts."""

from __future__ import annotations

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
from symphony_doctor.internal_api import DataIdentity, doctor_command, items_of, node_finding, require

from ..common.causes import REPLACED_IDENTITY, anywhere, on_same_node
from ..common.unread import find_out, if_outvoted, unread
from ..common.wording import differing, listing, related_nodes, short_key, side_by_side, token_words, usual, verb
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
    values = yield from require(cluster, lambda node: node.operator)
    grouped = groups(values, lambda operator: frozenset(operator.keys))
    if len(grouped) < 2:  # noqa: PLR2004 - one group is agreement
        return
    kept = group_to_keep(cluster, grouped)
    others = tuple(sorted(set(values) - set(kept)))
    odd = others if len(grouped[0]) > len(grouped[1]) else differing(grouped)
    shown = {node: _operator_words(seen.value) for node, seen in values.items()}
    yield node_finding(
        title=f"The nodes have {len(grouped)} different operators and no common trust root",
        detail="Servers that run with different operators do not share data or accounts (split brain).",
        subject=Subject("cluster", "operator"),
        nodes=odd,
        evidence=side_by_side(values, shown, usual(grouped, shown)),
        remedies=if_outvoted(cluster, Kind.OPERATOR, odd, share_identity(cluster, kept, others)),
    )


def _operator_words(operator: OperatorIdentity) -> str:
    return ", ".join(map(token_words, operator.tokens) if operator.tokens else map(short_key, operator.keys))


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
    values = yield from require(cluster, lambda node: node.system_account)
    grouped = groups(values, lambda account: account)
    if len(grouped) < 2:  # noqa: PLR2004 - one group is agreement
        return
    kept = group_to_keep(cluster, grouped)
    others = tuple(sorted(set(values) - set(kept)))
    odd = others if len(grouped[0]) > len(grouped[1]) else differing(grouped)
    shown = {node: short_key(seen.value) for node, seen in values.items()}
    yield node_finding(
        title=f"{listing(odd)} {verb(len(odd), 'has', 'have')} a different system account",
        detail="Nodes with different system accounts cannot form one JetStream meta group (split brain).",
        subject=Subject("cluster", "system_account"),
        nodes=odd,
        evidence=side_by_side(values, shown, usual(grouped, shown)),
        remedies=if_outvoted(cluster, Kind.SYSTEM_ACCOUNT, odd, share_identity(cluster, kept, others)),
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
    systems = yield from require(cluster, lambda node: node.system_account)
    preloaded = {node.name: [entry.account for entry in items_of(node.preload)] for node in cluster.nodes}
    # a node whose own data has another identity did not get the present one from its wizard
    data_identity = DataIdentity(cluster)
    replaced = {*data_identity.foreign_files, *data_identity.foreign_servers}
    identities = {
        name: frozenset({*seen.value.keys, systems[name].value, *preloaded[name]})
        for name, seen in operators.items()
        if name in systems and name not in replaced
    }
    grouped = related_nodes(identities)
    if len(grouped) < 2:  # noqa: PLR2004 - one group is one identity
        return
    kept = group_to_keep(cluster, grouped)
    model = source_of(cluster, kept)
    odd = tuple(sorted(set(identities) - set(kept)))
    yield node_finding(
        title=f"The setup wizard ran separately on {listing(odd)}: the cluster has {len(grouped)} identities",
        detail=(
            f"Operator, system account and preloaded accounts of {listing(odd)} all differ from those of "
            f"{listing(kept)}. {_why_kept(cluster, kept, odd, model)}"
        ),
        subject=Subject("cluster", "identity"),
        nodes=odd,
        evidence=(
            EvidenceEntry(
                node,
                operators[node].where,
                _operator_words(operators[model].value),
                f"{_operator_words(operators[node].value)}, system account {short_key(systems[node].value)}",
            )
            for node in sorted(identities)
        ),
        remedies=if_outvoted(cluster, Kind.OPERATOR, odd, share_identity(cluster, kept, odd), *_join(cluster, model)),
    )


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
    results = {node.name: _login(node) for node in cluster.nodes}
    rejected = {
        name: each for name, each in results.items() if isinstance(each, Missing) and each.reason in _REJECTIONS
    }
    accepted = [name for name, each in results.items() if isinstance(each, Seen)]
    lacking = (name for name in results if not (accepted and name in rejected))
    yield from (Gap(name, each) for name in lacking if isinstance(each := results[name], Missing))
    if not rejected or not accepted:
        return
    yield node_finding(
        title=f"{listing(rejected)} {verb(len(rejected), 'rejects', 'reject')} the identity of {listing(accepted)}",
        detail="The same user got different access. The nodes may have separate identities (split brain).",
        subject=Subject("cluster", "login"),
        evidence=(
            EvidenceEntry(name, each.where, "the same access", _REJECTIONS[each.reason])
            for name, each in rejected.items()
        ),
        remedies=find_out(cluster, names, "which identity has the data")
        if (names := unread(cluster, Kind.NATS_CONFIG))
        else Remedy("Compare the identities of all nodes: the one to keep depends on their data", ()),
    )


def _login(node: Node) -> Evidence[object]:
    """Return the response to a user of the doctor. The monitoring port responds whatever the identity."""
    if isinstance(node.server, Missing) and node.server.reason in _REJECTIONS:
        return node.server
    if isinstance(node.ping, Seen) or node.ping.reason in _REJECTIONS:
        return node.ping
    return node.server


def _join(cluster: Cluster, primary: str) -> tuple[Remedy, ...]:
    """Return the command that does the same, with its plan first."""
    places = join_arguments(cluster, primary)
    if places is None:
        return ()
    return (
        Remedy(
            f"Use {doctor_command('join')} to give all nodes the identity and data of {primary}",
            (Doctor("join", (*places, "--dry-run")),),
            preconditions=("Check its plan",),
        ),
    )


def _why_kept(cluster: Cluster, kept: tuple[str, ...], odd: tuple[str, ...], model: str) -> str:
    unknown = nodes_with_unknown_data(cluster, (*kept, *odd))
    if not unknown and len(kept) < cluster.majority:
        unknown = unread(cluster, Kind.OPERATOR)
    if unknown:
        return (
            f"The doctor could not read the data of {listing(unknown)}. Do not replace an identity before you know it."
        )
    held = weight(cluster, kept)
    others = weight(cluster, odd)
    if held[:2] == others[:2] and held > others:
        return f"Keep the identity of {model}, which has the most messages."
    if held > others:
        return f"Keep the identity of {model}, which has the most data ({plural(held[1], 'stream')})."
    if 2 * len(kept) > len(kept) + len(odd):
        return f"Keep the identity of {model}, which most nodes have."
    if held[1]:
        return f"The other nodes have as much data as {model} ({plural(held[1], 'stream')}). Choose with care."
    return "The doctor found no data. Keep the identity of the node that was set up first."
