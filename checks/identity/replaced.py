"""Files and servers that have another identity than the data on their nodes (ID008, ID009)."""

from __future__ import annotations

from itertools import chain

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Mapping,
    Node,
    RequestEffect,
    Seen,
    Severity,
    Subject,
    check,
    plural,
)
from symphony_doctor.internal_api import DataIdentity, gaps_of, identity_in, node_finding, node_of, one_sample

from ..common.wording import listing, short_key, verb
from ..remedies.replaced_identity import restart_with_own_identity, restore_identity

_EVIDENCE = (Kind.NATS_CONFIG, Kind.SYMPHONY_CONFIG, Kind.ACCOUNT_CLAIMS, Kind.STORE)


@one_sample("only an operator changes a file")
@check(
    "ID008",
    name="identity-replaced",
    severity=Severity.CRITICAL,
    needs=_EVIDENCE,
    protects_data=True,
    affects_requests=RequestEffect.NONE,
)
def identity_replaced(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The configuration files have another identity than the running servers and their data.

    What it means: the files of another cluster, or of a new run of the setup wizard, have replaced the right ones. A
    server keeps its identity until it restarts. With another operator, it then refuses all users and ignores their
    streams. With only another system account, it creates a new meta group and deletes the streams.

    How it is seen: the operator in nats.config or symphony.config has not signed the accounts whose streams are on the
    node, and the store shows the system account or the Symphony account of another cluster. Or the file names another
    system account than the one whose meta group the stores have. An identity under which users have streams is not
    reported.

    What else it could be: you are giving the cluster a new system account. The report then has the steps that move the
    meta group, provided that all accounts can still log in. If you have set up a new cluster over old directories,
    stop the nodes and move their storage/ and accounts/ aside.

    By hand: restart nothing. Restore symphony.config, and operator, system_account and resolver_preload in
    nats.config. Correct the tool or the Secret that writes these files, too. `fix` takes them from another node, or
    from the backups that --backup or the inventory names.

    Verify: `symphony-doctor run` shows no ID008, and `symphony-doctor ok-to-stop NODE` agrees.
    """
    yield from gaps_of(cluster, *_EVIDENCE)
    identity = DataIdentity(cluster)
    files_by_node = identity.foreign_files
    if not files_by_node:
        return
    names = tuple(files_by_node)
    not_restarted = [name for name in names if node_of(cluster, name).is_up and name not in identity.foreign_servers]
    rightful_owner = "the running servers and their data" if len(not_restarted) == len(names) else "the stored data"
    evidence: list[EvidenceEntry] = []
    for name, files in files_by_node.items():
        evidence += [_file_evidence(node_of(cluster, name), file, identity.system_account) for file in files]
    yield node_finding(
        title=f"{_files_have(files_by_node)} another identity than {rightful_owner}",
        detail=_consequence(cluster, identity, not_restarted),
        subject=Subject("cluster", "identity files"),
        nodes=names,
        evidence=evidence,
        remedies=restore_identity(cluster, identity),
    )


def _files_have(files_by_node: Mapping[str, tuple[str, ...]]) -> str:
    """Return a subject and its verb, such as "nats.config on node1 has"."""
    files = set(chain.from_iterable(files_by_node.values()))
    if len(files) == 1:
        return f"{files.pop()} on {listing(files_by_node)} has"
    return f"The files of {listing(files_by_node)} have"


def _consequence(cluster: Cluster, identity: DataIdentity, not_restarted: list[str]) -> str:
    """Describe what a start with the present files would do, and warn against restarting the nodes ``not_restarted``.

    The files are foreign: they have another identity than the stored data. The effect depends on what is foreign: the
    operator in nats.config, else its system account, else only the keys in symphony.config.
    """
    with_foreign_nats_config = [
        node_of(cluster, name) for name, files in identity.foreign_files.items() if "nats.config" in files
    ]
    # these streams belong to accounts that the operator in the foreign nats.config does not trust
    refused_streams = chain.from_iterable(identity.refused_streams(node) for node in with_foreign_nats_config)
    refused_accounts = {key.account for key in refused_streams}
    if refused_accounts:
        effect = f"A server that starts with them will refuse the users of {plural(len(refused_accounts), 'account')}"
    elif with_foreign_nats_config:
        effect = "With another system_account, a start will form a new meta group and delete the streams"
    else:
        effect = "An instance that starts with these keys cannot log in to its server"
    if not_restarted:
        return f"Do not restart {listing(not_restarted)}. {effect}."
    return f"{effect}."


def _file_evidence(node: Node, file: str, system_account: str | None) -> EvidenceEntry:
    """Return the evidence that a file of a node names another system account than the data, or another operator."""
    where = node.nats_config.where if file == "nats.config" else node.symphony_config.where
    written = identity_in(node, file)
    expected = f"system account {short_key(system_account)}" if system_account else "the identity of the data"
    actual = "the keys of another operator"
    if written is not None and written.system_account not in {None, system_account}:
        actual = f"system account {short_key(written.system_account or '')}"
    return EvidenceEntry(node.name, where, expected, actual)


@check(
    "ID009",
    name="runs-with-other-identity",
    severity=Severity.CRITICAL,
    needs=_EVIDENCE,
    protects_data=True,
    affects_requests=RequestEffect.LIKELY,
)
def runs_with_other_identity(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A server runs with another identity than the data on its node.

    What it means: it has started while its files had the identity of another cluster. It takes no part in the meta
    group that knows its streams. It keeps that identity until it restarts, also if the files were corrected since.

    How it is seen: the server reports another operator or system account than that of the data (VARZ). Without that
    report, its store has a second meta group, and it has started with the wrong files or rejects the doctor's login.

    What else it could be: a directory of another cluster was given to --node.

    By hand: restore the files first (ID008). Then stop the node, move the directories and JWTs of the other identity
    aside, and start it. A plain restart works too, but these JWTs then spread to all nodes.

    Verify: a user can log in through the node, and `nats server report jetstream` lists it.
    """
    yield from gaps_of(cluster, *_EVIDENCE)
    identity = DataIdentity(cluster)
    names = identity.foreign_servers
    if not names:
        return
    count = len(names)
    # "foreign" means with another identity than the data on the node
    has_right_files = identity.foreign_files.keys().isdisjoint(names)
    cause = f"{verb(count, 'Its', 'Their')} files were corrected after the start. " if has_right_files else ""
    yield node_finding(
        title=f"{listing(names)} {verb(count, 'runs', 'run')} with another identity than the stored data",
        detail=f"{cause}The streams on {verb(count, 'its disk', 'their disks')} are not in use.",
        subject=Subject("cluster", "running identity"),
        nodes=names,
        evidence=[_server_evidence(node_of(cluster, name), identity.system_account) for name in names],
        remedies=restart_with_own_identity(cluster, identity),
    )


def _server_evidence(node: Node, system_account: str | None) -> EvidenceEntry:
    expected = f"system account {short_key(system_account)}" if system_account else "the identity of the data"
    if isinstance(node.server, Seen):
        running_account = short_key(node.server.value.system_account or "(none)")
        return EvidenceEntry(node.name, node.server.where, expected, f"system account {running_account}")
    return EvidenceEntry(node.name, node.store.where, expected, "the meta group of a second system account")
