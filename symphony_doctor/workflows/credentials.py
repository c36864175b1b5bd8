"""A signer for users of the system account: a seed of a node, or a key that is added with one restart."""

from __future__ import annotations

import secrets
import time
from collections.abc import Iterator

from msgspec.structs import replace

from symphony_doctor.changes import journal as journals
from symphony_doctor.changes import system_key
from symphony_doctor.changes.access import endpoints_of, temporary_user
from symphony_doctor.changes.frame import Frame, GateRefused, Outdated
from symphony_doctor.changes.journal import Journal, StepRecord, last_of_each
from symphony_doctor.changes.node_shell import NodeFailed, NodeShell
from symphony_doctor.changes.restarter import WITHIN, Restarter, RestartFailed
from symphony_doctor.changes.system_key import SystemKey
from symphony_doctor.errors import DoctorError
from symphony_doctor.formats.nats import nkey
from symphony_doctor.join.text import wrapped
from symphony_doctor.model.action import Access, RepairFailed, RepairRefused
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation
from symphony_doctor.model.keys import system_account
from symphony_doctor.polling import poll
from symphony_doctor.reports._words import listing, plural
from symphony_doctor.safety.gate import Consent, Gate, Ground
from symphony_doctor.safety.stopping import Stopping, stopping
from symphony_doctor.sources.nats.own_users import USER_INFO, Signer


class NoCredentials(DoctorError):  # noqa: N818 - named by what it is
    """No credentials were made; the message says why, and what was changed."""

    exit_code = 1


async def find_signer(frame: Frame) -> Signer | None:
    """Return a seed whose users the servers accept; ``None`` after a dry run. Raises ``DoctorError``."""
    account = system_account(await frame.observe()) or ""
    try:
        seed = await _working_seed(frame, account)
        if seed is None:
            seed = await _add_key(frame)
        elif frame.options.dry_run:
            frame.dialogue.tell("symphony.config has a seed for the system account. The cluster needs no change.")
            return None
    except RepairRefused as error:
        raise NoCredentials(f"cannot make credentials: {error}") from None
    return Signer(account, seed, "") if seed is not None else None


async def _working_seed(frame: Frame, account: str) -> str | None:
    """Return a seed that needs no change. While no server is up, nothing can be tried."""
    access, cluster = frame.access, frame.cluster
    try:
        seed = await access.signer(account, cluster)
    except RepairRefused:
        return None
    every = endpoints_of(cluster, access)
    user = temporary_user(Access(account, (USER_INFO,)), seed, time.time())
    accepted = await system_key.accepting(every, user, frame.request.seconds)
    if len(accepted) == len(every):
        return seed
    is_added = any(each.key_salt for each in (found.token for found in cluster.accounts if found.key == account))
    if not is_added and not accepted:
        raise RepairRefused("the servers reject a user from the seed in symphony.config. Run `symphony-doctor run`")
    return None if is_added else seed


async def _prepare(frame: Frame) -> tuple[SystemKey, NodeShell | None]:
    """Return the present JWT, and the node that must restart because no server accepts the key yet."""
    found = await system_key.find(frame.access, frame.cluster, frame.request.seconds)
    shell = None if await found.accepting() else frame.shells[found.node.name]
    if shell is not None and (why := _obstacle(frame.cluster, shell.name)):
        raise RepairRefused(f"this needs one restart of {shell.name}, which is not safe now. {why}")
    return found, shell


async def _add_key(frame: Frame) -> str | None:
    """Plan, confirm and add the key. An interrupted run is continued."""
    (found, planned), tell = await _prepare(frame), frame.dialogue.tell
    tell("\n".join(_plan(found, planned)))
    if frame.options.dry_run:
        return None
    async with frame.change(nodes=[frame.shells[found.node.name]]) as change:
        found, shell = await _prepare(frame)
        if shell is not None and (planned is None or planned.name != shell.name):
            raise Outdated(f"{shell.name} needs a restart")
        key = found.with_key()
        record = _record(frame.journal, key)
        undo = f"symphony-doctor fix undo {record.template.step}"

        async def begin() -> None:
            record.began({"issued_at": found.jwt.issued_at, "jwt": key.path})
            if shell is not None:
                await key.write()
                tell(f"{shell.name}: restart ...")

        try:
            await change.stop(
                [shell] if shell else [], _consent(frame.cluster, key.node.name), Operation.RESTART, ready=begin
            )
            key = await _accepted(frame, key) if shell is not None else key
            await key.push(await key.accepting())
        except GateRefused:
            raise
        except (RepairRefused, RepairFailed, NodeFailed) as error:
            record.write(journals.FAILED, str(error))
            raise NoCredentials(f"{error}. Run the same command again to continue, or `{undo}`") from None
        words = f"{plural(len(key.endpoints), 'server')} accepted the key"
        record.write(journals.DONE, words)
        tell(f"{words}. To remove it: {undo}")
        if shell is not None:
            try:
                await Restarter(change, Consent()).recover(shell.name, await frame.diagnose(), is_repair=True)
            except RestartFailed as error:
                tell(str(error))
    return key.seed


def _record(journal: Journal, key: SystemKey) -> StepRecord:
    public = nkey.public_of_seed(key.seed or "")
    earlier = (each for each in last_of_each(journal.entries()).values() if each.action == system_key.ACTION)
    step = next((each.step for each in earlier if each.parameters.get("key") == public), f"{secrets.token_hex(3)}-1")
    parameters = {"account": key.jwt.subject, "key": public, "node": key.node.name}
    return journal.step(step, system_key.ACTION, "Add a signing key to the system account", key.path, **parameters)


async def _accepted(frame: Frame, key: SystemKey) -> SystemKey:
    """Wait until the restarted node accepts the key and has its routes."""
    up = sum(node.is_up or node.name == key.node.name for node in key.cluster.nodes)
    without_login = frame.at(replace(frame.request, uses_seeds=False, read_logs=False))
    async for _ in poll(WITHIN, 0.5):
        key = replace(key, cluster=await without_login.observe())
        if sum(node.is_up for node in key.cluster.nodes) >= up and await key.accepting():
            return key
    raise RepairFailed(f"{key.node.name} does not accept the key {WITHIN:g} s after its restart")


def _serves(cluster: Cluster, name: str) -> bool:
    return cluster.size > 1 and any(each.is_up for each in cluster.nodes if each.name == name)


def _consent(cluster: Cluster, name: str) -> Consent:
    """Return the costs that the plan names. What only the system account can see is among them."""
    if not _serves(cluster, name):
        return Consent(planned=frozenset(Ground) - {Ground.QUORUM, Ground.VOLUME}, down=True)
    # a stream or a consumer with one replica is away for seconds, and cannot be scaled without credentials
    return Consent(unknown=True, planned=frozenset({Ground.SINGLE_COPY}))


def _obstacle(cluster: Cluster, name: str) -> str:
    """Return why the node must not restart."""
    gate = Gate(cluster, is_preview=True)
    found = gate.without_consent((name,), Operation.RESTART, _consent(cluster, name))
    found += () if _serves(cluster, name) else gate.objections((name,), Operation.START)
    return " ".join(f"{each.sentence}." for each in found)


def _plan(key: SystemKey, shell: NodeShell | None) -> Iterator[str]:
    yield from wrapped(
        "symphony.config has no seed of the system account. The operator's seed can add a signing key to it, once for "
        "the whole cluster:"
    )
    steps = ["Push the JWT with the new key to all servers"]
    if shell is not None:
        restart = "; ".join(shell.control_commands("restart"))
        steps[:0] = (f"Write the account's JWT with one more key to {key.path}", f"Restart {shell.name}: {restart}")
    for at, step in enumerate(steps, 1):
        first, *rest = wrapped(step, "     ")
        yield from (f"  {at}. {first.lstrip()}", *rest)
    if shell is not None and key.node.is_up:
        yield from wrapped(" ".join(_costs(stopping(key.cluster, (shell.name,)), key.cluster)))


def _costs(found: Stopping, cluster: Cluster) -> Iterator[str]:
    name = found.nodes[0]
    if cluster.size == 1:
        yield f"Symphony is unavailable while {name} restarts, and streams in memory lose their messages."
        return
    yield f"The clients of {name} reconnect; {found.peers_left} of {cluster.size} nodes remain up."
    if found.unavailable:
        yield f"Unavailable during the restart: {listing([each.stream.name for each in found.unavailable], 5)}."
    if found.unknown:
        yield "Without the system account, it is unknown whether all replicas on the other nodes are in sync."
