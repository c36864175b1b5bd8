"""Changes of an account that the operator decides on: reissue its JWT, delete it, or delete its streams."""

from __future__ import annotations

from collections.abc import Mapping
from hashlib import sha256

from symphony_doctor.formats.nats import jwt_make, nkey
from symphony_doctor.formats.nats.jwt import decode
from symphony_doctor.formats.nats.jwt_change import JwtChangeError, claims_of, operator_seed, reissued
from symphony_doctor.formats.nats.seeds import seeds_in
from symphony_doctor.jetstream.account_edit import editing
from symphony_doctor.jetstream.resolvers import DELETE, LOOKUP, SUBJECTS, look_up, read_copies
from symphony_doctor.model.action import Access, Action, ActionIO, Refusal, RepairFailed, RepairRefused, Step
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Risk
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.steps import Restart
from symphony_doctor.repairs.actions._words import NOT_ALL_UP, account_words, client_of, operator_seed_file

_PURGE = "$JS.API.ACCOUNT.PURGE.{}"


def _plan_reissue(parameters: Mapping[str, str], cluster: Cluster) -> tuple[Step, ...] | Refusal:
    if isinstance(file := operator_seed_file(cluster), Refusal):
        return file
    steps = []
    for key in parameters.get("accounts", "").split(","):
        tokens = {each.token for node in cluster.nodes for each in items_of(node.account_claims) if each.key == key}
        if len(tokens) != 1 or not (token := tokens.pop()).signature_valid:
            return Refusal(f"the nodes do not have one intact JWT of {account_words(cluster, key)}. Reissue it by hand")
        step = Step(
            action="account.reissue",
            parameters=(("account", key), ("digest", token.digest), ("from", file), _servers(cluster)),
            title=f"Sign the JWT of {account_words(cluster, key)} with a key of the operator, and push it",
            where="all resolvers",
            changes=(f"all claims that {token.issuer} has signed become valid",),
            risk=Risk.SAFE,
            access=Access(system_account(cluster) or "", SUBJECTS),
            afterwards=tuple(Restart(node=node.name) for node in cluster.nodes),
            waits=True,
        )
        steps.append(step)
    return tuple(steps)


def _servers(cluster: Cluster) -> tuple[str, str]:
    return "servers", str(len(cluster.nodes))


async def _reissue(step: Step, action_io: ActionIO) -> str:
    async with editing(client_of(action_io), step["account"]) as edit:
        copies = await edit.read()
        texts = {each.rstrip(b"\r\n") for each in copies.held if each}
        if {sha256(each).hexdigest() for each in texts} != {step["digest"]}:
            raise RepairRefused("the cluster changed since the plan: the account has another JWT")
        old = decode(texts.pop())
        seeds = seeds_in(await action_io.read(step["from"]) or b"", nkey.Kind.OPERATOR)
        try:
            copies.require_all(int(step["servers"]))
            new = reissued(old, claims_of(old), operator_seed(old, seeds, copies.trusted))
            action_io.began({"digest": step["digest"], "kept": action_io.keep(old.text.encode())})
            await edit.push(new, copies.servers, seeds=seeds)
        except JwtChangeError as error:
            raise RepairFailed(str(error)) from None
    return f"all resolvers have the JWT, signed by {new.issuer}"


def _plan_delete(parameters: Mapping[str, str], cluster: Cluster) -> tuple[Step, ...] | Refusal:
    if isinstance(file := operator_seed_file(cluster), Refusal):
        return file
    key = parameters.get("account", "")
    step = Step(
        action="account.delete",
        parameters=(("account", key), ("from", file), _servers(cluster)),
        title=f"Delete {account_words(cluster, key)} on all nodes",
        where="all resolvers",
        changes=("its users are disconnected, and its streams in memory are lost; those on disk stay",),
        risk=Risk.DESTRUCTIVE,
        access=Access(system_account(cluster) or "", SUBJECTS),
        confirm=key,
    )
    return (step,)


async def _delete(step: Step, action_io: ActionIO) -> str:
    copies = await read_copies(client_of(action_io), step["account"])
    seeds = seeds_in(await action_io.read(step["from"]) or b"", nkey.Kind.OPERATOR)
    try:
        old = copies.newest(int(step["servers"]))
        seed = operator_seed(old, seeds, copies.trusted)
    except JwtChangeError as error:
        raise RepairRefused(str(error)) from None
    claims = {"sub": nkey.public_of_seed(seed), "nats": {"accounts": [old.subject], "type": "generic", "version": 2}}
    request = jwt_make.encode(claims, seed, issued_at=int(action_io.now))
    action_io.began({"kept": (kept := action_io.keep(old.text.encode()))})
    confirmed, refusals = await client_of(action_io).change_all(DELETE, request.encode(), copies.servers)
    if refusals or confirmed < copies.servers:
        raise RepairFailed(refusals[0] if refusals else f"{confirmed} of {copies.servers} servers responded")
    return f"all resolvers have deleted it; its JWT is kept as {kept}"


def _plan_purge(parameters: Mapping[str, str], cluster: Cluster) -> tuple[Step, ...] | Refusal:
    key = parameters.get("account", "")
    stores = (node.store.value for node in cluster.nodes if isinstance(node.store, Seen))
    if cluster.account(key) or not any(each.subject == key for store in stores for each in store.deleted_accounts):
        return Refusal("nothing shows that the account was deleted. If its JWT was lost, reissue it")
    if not all(node.is_up for node in cluster.nodes):
        return NOT_ALL_UP
    names = sorted({it.name for node in cluster.nodes for it in items_of(node.stream_directories) if it.account == key})
    step = Step(
        action="account.purge",
        parameters=(("account", key), _servers(cluster)),
        title=f"Delete all streams of the deleted account {key}",
        where="all servers",
        changes=tuple(f"loses {name}" for name in names),
        risk=Risk.DESTRUCTIVE,
        access=Access(system_account(cluster) or "", (_PURGE.format(key), LOOKUP.format(key))),
        confirm=key,
    )
    return (step,)


async def _purge(step: Step, action_io: ActionIO) -> str:
    key = step["account"]
    servers = int(step["servers"])
    if await look_up(client_of(action_io), key, servers) != [b""] * servers:
        raise RepairRefused("not every resolver confirms that the account is deleted")
    action_io.began({"account": key})
    await client_of(action_io).change(_PURGE.format(key), object)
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
