"""Changes of an account that the operator decides on: reissue its JWT, delete it, or delete its streams."""

from __future__ import annotations

from collections.abc import Mapping
from hashlib import sha256

from symphony_doctor.changes.jetstream.account_edit import editing
from symphony_doctor.changes.jetstream.resolvers import DELETE, LOOKUP, SUBJECTS, look_up, read_copies
from symphony_doctor.changes.repairs.actions._shared import NOT_ALL_UP, account_label, client_of, operator_seed_file
from symphony_doctor.formats.nats import jwt_make, nkey
from symphony_doctor.formats.nats.jwt import decode
from symphony_doctor.formats.nats.jwt_change import JwtChangeError, claims_of, operator_seed, reissued
from symphony_doctor.formats.nats.seeds import seeds_in
from symphony_doctor.model.action import Access, Action, ActionIO, ActionStep, Refusal, RepairFailed, RepairRefused
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Risk
from symphony_doctor.model.identity import Token
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.steps import Restart

_PURGE = "$JS.API.ACCOUNT.PURGE.{}"


def _plan_reissue(parameters: Mapping[str, str], cluster: Cluster) -> tuple[ActionStep, ...] | Refusal:
    """Plan a step for each of the ``accounts`` that signs its unchanged JWT with a key that the operator lists.

    The servers refuse a JWT from any other key. All nodes must have the same JWT, and must restart afterwards.
    """
    seed_file = operator_seed_file(cluster)
    if isinstance(seed_file, Refusal):
        return seed_file
    steps = []
    for account in parameters.get("accounts", "").split(","):
        token = _only_token(account, cluster)
        if token is None or not token.signature_valid:
            return Refusal(
                f"the nodes do not have one intact JWT of {account_label(cluster, account)}. Reissue it by hand"
            )
        step = ActionStep(
            action="account.reissue",
            parameters=(
                ("account", account),
                ("digest", token.digest),
                ("from", seed_file),
                _servers_parameter(cluster),
            ),
            title=f"Sign the JWT of {account_label(cluster, account)} with a key of the operator, and push it",
            where="all resolvers",
            changes=(f"all claims that {token.issuer} has signed become valid",),
            risk=Risk.SAFE,
            access=Access(system_account(cluster) or "", SUBJECTS),
            afterwards=tuple(Restart(node=node.name) for node in cluster.nodes),
            waits=True,
        )
        steps.append(step)
    return tuple(steps)


def _only_token(account: str, cluster: Cluster) -> Token | None:
    """Return the JWT that the nodes have for an account; ``None`` if they have none, or different ones."""
    tokens: set[Token] = set()
    for node in cluster.nodes:
        tokens.update(claims.token for claims in items_of(node.account_claims) if claims.key == account)
    return tokens.pop() if len(tokens) == 1 else None


def _servers_parameter(cluster: Cluster) -> tuple[str, str]:
    """Return the parameter of a step with the number of servers that must respond, which is all of them."""
    return "servers", str(len(cluster.nodes))


async def _reissue(step: ActionStep, action_io: ActionIO) -> str:
    """Sign the unchanged claims of an account with a key of the operator, back up the old JWT, and push the new one."""
    async with editing(client_of(action_io), step["account"]) as edit:
        resolver_jwts = await edit.read()
        # `held` has the JWT of each resolver. All must still have the one of the plan, because it is signed unchanged
        texts = {text.rstrip(b"\r\n") for text in resolver_jwts.held if text}
        digests = {sha256(text).hexdigest() for text in texts}
        if digests != {step["digest"]}:
            raise RepairRefused("the cluster changed since the plan: the account has another JWT")
        old_jwt = decode(texts.pop())
        symphony_config = await action_io.read(step["from"]) or b""
        seeds = seeds_in(symphony_config, nkey.NkeyKind.OPERATOR)
        try:
            resolver_jwts.require_all(int(step["servers"]))
            claims = claims_of(old_jwt)
            signing_seed = operator_seed(old_jwt, seeds, resolver_jwts.trusted)
            new_jwt = reissued(old_jwt, claims, signing_seed)
            # write the backup's path to the journal before the change
            action_io.began({"digest": step["digest"], "kept": action_io.keep(old_jwt.text.encode())})
            await edit.push(new_jwt, resolver_jwts.servers, seeds=seeds)
        except JwtChangeError as error:
            raise RepairFailed(str(error)) from None
    return f"all resolvers have the JWT, signed by {new_jwt.issuer}"


def _plan_delete(parameters: Mapping[str, str], cluster: Cluster) -> tuple[ActionStep, ...] | Refusal:
    """Plan the deletion of an account on all resolvers. The user must confirm it with the account's key."""
    seed_file = operator_seed_file(cluster)
    if isinstance(seed_file, Refusal):
        return seed_file
    account = parameters.get("account", "")
    step = ActionStep(
        action="account.delete",
        parameters=(("account", account), ("from", seed_file), _servers_parameter(cluster)),
        title=f"Delete {account_label(cluster, account)} on all nodes",
        where="all resolvers",
        changes=("its users are disconnected, and its streams in memory are lost; those on disk stay",),
        risk=Risk.DESTRUCTIVE,
        access=Access(system_account(cluster) or "", SUBJECTS),
        confirm=account,
    )
    return (step,)


async def _delete(step: ActionStep, action_io: ActionIO) -> str:
    """Back up the JWT of an account, and send all resolvers a deletion request that the operator has signed."""
    resolver_jwts = await read_copies(client_of(action_io), step["account"])
    symphony_config = await action_io.read(step["from"]) or b""
    seeds = seeds_in(symphony_config, nkey.NkeyKind.OPERATOR)
    try:
        old_jwt = resolver_jwts.newest(int(step["servers"]))
        seed = operator_seed(old_jwt, seeds, resolver_jwts.trusted)
    except JwtChangeError as error:
        raise RepairRefused(str(error)) from None
    # a resolver expects a generic JWT that lists the accounts to delete, and whose subject is the key that signs it
    claims = {
        "sub": nkey.public_of_seed(seed),
        "nats": {"accounts": [old_jwt.subject], "type": "generic", "version": 2},
    }
    request = jwt_make.encode(claims, seed, issued_at=int(action_io.now))
    backup = action_io.keep(old_jwt.text.encode())
    # write the backup's path to the journal before the change
    action_io.began({"kept": backup})
    confirmed, refusals = await client_of(action_io).change_all(DELETE, request.encode(), resolver_jwts.servers)
    if refusals:
        raise RepairFailed(refusals[0])
    if confirmed < resolver_jwts.servers:
        raise RepairFailed(f"{confirmed} of {resolver_jwts.servers} servers responded")
    return f"all resolvers have deleted it; its JWT is kept as {backup}"


def _plan_purge(parameters: Mapping[str, str], cluster: Cluster) -> tuple[ActionStep, ...] | Refusal:
    """Plan the deletion of the streams that a deleted account has left on the disks."""
    account = parameters.get("account", "")
    if not _was_deleted(account, cluster):
        return Refusal("nothing shows that the account was deleted. If its JWT was lost, reissue it")
    if not all(node.is_up for node in cluster.nodes):
        return NOT_ALL_UP
    streams = _streams_on_disk(cluster, account)
    step = ActionStep(
        action="account.purge",
        parameters=(("account", account), _servers_parameter(cluster)),
        title=f"Delete all streams of the deleted account {account}",
        where="all servers",
        changes=tuple(f"loses {name}" for name in sorted(streams)),
        risk=Risk.DESTRUCTIVE,
        access=Access(system_account(cluster) or "", (_PURGE.format(account), LOOKUP.format(account))),
        confirm=account,
    )
    return (step,)


def _streams_on_disk(cluster: Cluster, account: str) -> set[str]:
    """Return the names of an account's streams that have a directory on any node."""
    streams: set[str] = set()
    for node in cluster.nodes:
        streams.update(stream.name for stream in items_of(node.stream_directories) if stream.account == account)
    return streams


def _was_deleted(account: str, cluster: Cluster) -> bool:
    """Tell whether an account is gone from the cluster, and some node still has the record of its deletion."""
    if cluster.account(account):
        return False
    for node in cluster.nodes:
        if not isinstance(node.store, Seen):
            continue
        if any(token.subject == account for token in node.store.value.deleted_accounts):
            return True
    return False


async def _purge(step: ActionStep, action_io: ActionIO) -> str:
    """Delete all streams of an account, once every resolver has confirmed that it lacks the account."""
    account = step["account"]
    server_count = int(step["servers"])
    responses = await look_up(client_of(action_io), account, server_count)
    # a resolver without the account responds with an empty message
    if responses != [b""] * server_count:
        raise RepairRefused("not every resolver confirms that the account is deleted")
    action_io.began({"account": account})
    await client_of(action_io).change(_PURGE.format(account), object)
    return "the servers delete its streams"


reissue = Action(
    name="account.reissue",
    title="Sign the JWT of an account with a key that the operator lists",
    plan=_plan_reissue,
    apply=_reissue,
    why_no_undo="the servers refuse the former JWT",
    needs_quorum=False,
    pushes_jwt=True,
)

delete = Action(
    name="account.delete",
    title="Delete an account on the nodes that have missed its deletion",
    plan=_plan_delete,
    apply=_delete,
    why_no_undo="the account returns only with a push of its JWT and a restart of each node",
    needs_quorum=False,
)

purge = Action(
    name="account.purge",
    title="Delete the streams of a deleted account",
    plan=_plan_purge,
    apply=_purge,
    why_no_undo="the streams are deleted",
)
