"""The action that removes the temporary signing keys of a killed doctor, whose journal can be on another host."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

from symphony_doctor.changes.jetstream.account_edit import editing
from symphony_doctor.changes.jetstream.resolvers import SUBJECTS
from symphony_doctor.changes.repairs.actions._shared import (
    account_label,
    client_of,
    missing_parameters,
    operator_seed_file,
    running_nodes,
)
from symphony_doctor.formats.nats import nkey
from symphony_doctor.formats.nats.jwt_change import JwtChangeError, operator_seed, without_temporary_keys
from symphony_doctor.formats.nats.seeds import seeds_in
from symphony_doctor.model.action import Access, Action, ActionIO, ActionStep, Refusal, RepairFailed, RepairRefused
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.finding import Risk
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.words import plural


def _plan(parameters: Mapping[str, str], cluster: Cluster) -> tuple[ActionStep, ...] | Refusal:
    """Plan one removal for each account. The parameter ``keys`` has pairs ``ACCOUNT:KEY``, separated by commas."""
    if lacking := missing_parameters(parameters, "keys"):
        return Refusal(lacking)
    seed_file = operator_seed_file(cluster)
    if isinstance(seed_file, Refusal):
        return seed_file
    pairs = (pair.partition(":") for pair in parameters["keys"].split(","))
    keys_of_accounts = by_key((account, key) for account, _, key in pairs)
    return tuple(_removal_step(account, keys, seed_file, cluster) for account, keys in keys_of_accounts.items())


def _removal_step(account: str, keys: Sequence[str], seed_file: str, cluster: Cluster) -> ActionStep:
    """Return the step that removes signing keys from an account. ``seed_file`` contains a seed of the operator."""
    servers = str(len(running_nodes(cluster)))
    return ActionStep(
        action="account.remove-keys",
        parameters=(("account", account), ("keys", ",".join(keys)), ("from", seed_file), ("servers", servers)),
        title=f"Remove {plural(len(keys), 'temporary signing key')} from {account_label(cluster, account)}",
        where="all resolvers",
        changes=("its other claims stay the same",),
        risk=Risk.SAFE,
        access=Access(system_account(cluster) or "", SUBJECTS),
    )


async def _apply(step: ActionStep, action_io: ActionIO) -> str:
    """Back up the newest JWT of an account, and push it again without the temporary signing keys of the step."""
    # the changed JWT must be signed again, with an operator's seed from the symphony.config that "from" names
    symphony_config = await action_io.read(step["from"]) or b""
    seeds = seeds_in(symphony_config, nkey.NkeyKind.OPERATOR)
    async with editing(client_of(action_io), step["account"]) as edit:
        resolver_jwts = await edit.read()
        try:
            # "servers" is the number of servers that must have responded
            jwt = resolver_jwts.newest(int(step["servers"]))
            operator = operator_seed(jwt, seeds, resolver_jwts.trusted)
        except JwtChangeError as error:
            raise RepairRefused(str(error)) from None
        without_keys = partial(without_temporary_keys, operator=operator, keys=step["keys"].split(","))
        # save the old JWT, and write the path of that backup to the journal
        action_io.began({"kept": action_io.keep(jwt.text.encode())})
        try:
            # the function is passed too, to repeat the removal on a JWT that another program pushes meanwhile
            await edit.push(without_keys(jwt), resolver_jwts.servers, without_keys, seeds)
        except JwtChangeError as error:
            raise RepairFailed(str(error)) from None
    return "no resolver has the key any more"


remove_keys = Action(
    name="account.remove-keys",
    title="Remove the temporary signing keys that a killed doctor has left",
    plan=_plan,
    apply=_apply,
    why_no_undo="the seeds of these keys no longer exist",
    needs_quorum=False,
    pushes_jwt=True,
)
