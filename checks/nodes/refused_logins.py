"""Servers that refuse the doctor's own login."""

from __future__ import annotations

from msgspec.structs import replace
from symphony_doctor.api import (
    Claim,
    ClaimKind,
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Inspect,
    Iterator,
    Kind,
    Missing,
    Node,
    Reason,
    Remedy,
    Seen,
    Severity,
    Subject,
    check,
)
from symphony_doctor.internal_api import (
    RefusedLogin,
    by_key,
    exact_error,
    gaps_of,
    node_finding,
    one_sample,
    remedy_from_advice,
)

from ..common.causes import DIVIDED, REJECTED, SLOW_SERVER, anywhere, on_same_node
from ..common.wording import account_text, by_server_name, listing, verb
from ..remedies.commands import check_log, edit

_OF_IDENTITY = ("ID003", "ID005", "ID006", "AC001", "AC002", "AC003", "AC009", "AC012", "CF004", "CF006", "CF008",
                "CF011", "CF014", "SV002")  # fmt: skip
"""Faults that make servers refuse a user who is valid by the files."""

_Refusals = list[tuple[Node, RefusedLogin]]


@one_sample("a refusal is the server's own statement")
@check(
    "SV019",
    name="login-refused",
    severity=Severity.ERROR,
    needs=(Kind.GREETING,),
    is_fallback=True,
    explained_by=(
        *DIVIDED,
        REJECTED,
        *SLOW_SERVER,
        *on_same_node("SV017"),
        *anywhere(*_OF_IDENTITY, severity=Severity.ERROR),
    ),
)
def login_refused(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A server refuses the doctor's own login, and no other finding explains it.

    What it means: at max_connections, or at the connection limit of an account, the server refuses other new clients
    too. That is an error. Any other refusal is a warning, because it may concern only some clients. If all servers
    reject a user that a seed in symphony.config has signed, it is information.

    How it is seen: the server responds to the login with an error, such as 'maximum connections exceeded'. If the
    doctor can still read the numbers of connections, SV006 and AC007 report these limits instead. Invalid credentials
    that you gave to the doctor are not a finding.

    What else it could be: the doctor's own connections took the last free places. It opens up to four to each server.

    By hand: find the clients that hold the connections, and close those that are not needed. Otherwise raise the limit
    that the error names.

    Verify: `symphony-doctor run` can log in to every node.
    """
    yield from gaps_of(cluster, Kind.GREETING)
    refusals = [(node, login) for node, login in _refusals(cluster) if _is_evidence(cluster, node, login)]
    by_error = by_key((_subject_name(login), (node, login)) for node, login in refusals)
    for name, same_error in sorted(by_error.items()):
        yield _refusal_finding(cluster, Subject("cluster", name), same_error)


def _refusals(cluster: Cluster) -> Iterator[tuple[Node, RefusedLogin]]:
    """Yield each login of the doctor that a server refused, also at its greeting, with the node of that server."""
    nodes = by_server_name(cluster)
    for login in cluster.refused_logins:
        if login.server_name in nodes:
            yield nodes[login.server_name], login
    for node in cluster.nodes:
        if isinstance(node.greeting, Missing) and node.greeting.reason is Reason.TOO_MANY_CLIENTS:
            yield node, RefusedLogin(node.peer_name, "", node.greeting)


def _is_account_limit(login: RefusedLogin) -> bool:
    return login.refusal.reason is Reason.TOO_MANY_CLIENTS and "account" in login.refusal.detail


def _is_evidence(cluster: Cluster, node: Node, login: RefusedLogin) -> bool:
    """Tell whether a refused login shows a fault that no other check can see.

    A limit of connections counts only if the doctor could not read the numbers of connections, from which SV006 and
    AC007 report it. A refused identity counts only if no other server accepted it.
    """
    if _is_account_limit(login):
        servers = [member.server.value for member in cluster.nodes if isinstance(member.server, Seen)]
        is_counted = any(server.account_connections is not None for server in servers)
        # the limit is for all servers together, so a login that succeeded can have taken the last place
        return not is_counted and not login.is_accepted_elsewhere
    if login.refusal.reason is Reason.TOO_MANY_CLIENTS:
        return not isinstance(node.server, Seen)
    if login.refusal.reason is Reason.IDENTITY_REFUSED:
        return not login.is_accepted_elsewhere
    return True


def _subject_name(login: RefusedLogin) -> str:
    if _is_account_limit(login):
        return f"connections of {login.account}"
    return login.refusal.detail or "login with a seed"


def _refusal_finding(cluster: Cluster, subject: Subject, refusals: _Refusals) -> Finding:
    """Return the finding for logins that some nodes refused with the same error.

    A limit of connections is an error, because it also keeps other clients out. A refused user that the doctor has
    signed with a seed from symphony.config is information, and any other refusal is a warning.
    """
    login_by_node = {node.name: login for node, login in refusals}
    names = sorted(login_by_node)
    login = login_by_node[names[0]]  # the error is the same, so one login stands for all
    nodes_refuse = f"{listing(names)} {verb(len(names), 'refuses', 'refuse')}"
    error = login.refusal.detail
    # these are the defaults; two of the cases below have a better remedy or detail
    detail, remedies = _cause_and_remedies(error)
    claims: tuple[Claim, ...] = ()
    is_server_limit = login.refusal.reason is Reason.TOO_MANY_CLIENTS
    if _is_account_limit(login):
        account = f"account {account_text(cluster, login.account)}" if login.account else "the doctor's account"
        title = f"{nodes_refuse} new clients of {account}: {error}"
        severity = Severity.ERROR
    elif is_server_limit:
        title = f"{nodes_refuse} new clients: {error}"
        severity = Severity.ERROR
        remedies = list(_make_room(refusals, names))
        claims = (Claim(ClaimKind.LOGIN_FAILS, tuple(names)),)
    elif login.refusal.reason is Reason.IDENTITY_REFUSED:
        title = f"{nodes_refuse} a user that a seed in symphony.config has signed"
        severity = Severity.INFO
        detail = "The servers may use another JWT of its account than the files contain, or an auth callout."
    else:
        title = f"{nodes_refuse} the login of the doctor: {error}"
        severity = Severity.WARNING
    return node_finding(
        title=title,
        detail=detail,
        subject=subject,
        evidence=(_evidence(name, login_by_node[name]) for name in names),
        remedies=remedies or check_log(names, 200, "for the reason"),
        severity=severity,
        claims=claims,
        is_independent=is_server_limit,  # no other finding explains it
    )


def _cause_and_remedies(error: str) -> tuple[str, list[Remedy]]:
    """Look a server's error up in the table of known NATS errors. Return a sentence on its cause, and its remedies."""
    known_error = exact_error(error)
    if not known_error:
        return "The doctor does not know the cause of this error.", []
    return f"{known_error.cause}.", [remedy_from_advice(known_error.advice)]


def _evidence(node: str, login: RefusedLogin) -> EvidenceEntry:
    return EvidenceEntry(node, login.refusal.where, "an accepted login", login.refusal.why)


def _make_room(refusals: _Refusals, names: list[str]) -> Iterator[Remedy]:
    """Yield remedies that need no login: the servers would refuse the nats command line too."""
    node = next(node for node, _ in refusals if node.name == names[0])
    sockets: tuple[str, ...] = ("ss", "-tn", "state", "established")
    if isinstance(node.listeners, Seen) and isinstance(node.listeners.value.client, Seen):
        sockets += ("sport", f":{node.listeners.value.client.value}")
    yield Remedy(
        "Stop the clients that hold connections which they do not need",
        (Inspect(sockets, heading="Show their addresses", is_inside=True, node=node.name),),
    )
    yield replace(edit("nats.config", names, "raise max_connections"), condition="all of these clients are needed")
