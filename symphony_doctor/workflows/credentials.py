"""A signer for users of the system account: a seed of a node, or a key that is added with one restart."""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes import journal as journals
from symphony_doctor.changes.access import RepairAccess, endpoints_of, temporary_user
from symphony_doctor.changes.journal import Entry, Journal, last_of_each
from symphony_doctor.changes.lock import locked
from symphony_doctor.changes.node_shell import NodeFailed, NodeShell
from symphony_doctor.changes.repair_access import repair_access_of, shells_of
from symphony_doctor.changes.repair_options import RepairOptions
from symphony_doctor.errors import DoctorError
from symphony_doctor.formats.nats import nkey
from symphony_doctor.join.text import wrapped
from symphony_doctor.model.action import Access, RepairFailed, RepairRefused
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation
from symphony_doctor.model.keys import system_account
from symphony_doctor.remedies import system_key
from symphony_doctor.remedies.system_key import SystemKey
from symphony_doctor.reports._words import listing, plural
from symphony_doctor.safety.gate import Gate, Ground
from symphony_doctor.safety.stopping import Stopping, stopping
from symphony_doctor.secrets.redaction import Secrets
from symphony_doctor.sources.nats.own_users import USER_INFO, Signer
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.check_selection import load_checks
from symphony_doctor.workflows.diagnose import diagnose_with_snapshot
from symphony_doctor.workflows.fix import cluster_title
from symphony_doctor.workflows.fix_restarts import caught_up
from symphony_doctor.workflows.gather import observe

_STARTS_WITHIN: Final = 180.0


class NoCredentials(DoctorError):  # noqa: N818 - named by what it is
    """No credentials were made; the message says why, and what was changed."""

    exit_code = 1


class SignerSearch(Struct, frozen=True):
    """One run of ``credentials``. ``agrees`` asks the user."""

    request: Request
    options: RepairOptions
    journal: Journal
    known: Secrets
    tell: Callable[[str], None]
    agrees: Callable[[str], bool]

    async def signer(self) -> Signer | None:
        """Return a seed whose users the servers accept; ``None`` after a dry run. Raises ``NoCredentials``."""
        cluster = await observe(self.request, self.known)
        repair_access, account = repair_access_of(self.request, self.options, cluster), system_account(cluster) or ""
        try:
            seed = await self._working_seed(repair_access, cluster, account)
            if seed is None:
                seed = await self._add_key(await system_key.find(repair_access, cluster, self.request.seconds))
            elif self.options.dry_run:
                self.tell("symphony.config has a seed for the system account. The cluster needs no change.")
                return None
        except RepairRefused as error:
            raise NoCredentials(f"cannot make credentials: {error}") from None
        return Signer(account, seed, "") if seed is not None else None

    async def _working_seed(self, repair_access: RepairAccess, cluster: Cluster, account: str) -> str | None:
        """Return a seed that needs no change. While no server is up, nothing can be tried."""
        try:
            seed = await repair_access.signer(account, cluster)
        except RepairRefused:
            return None
        every = endpoints_of(cluster, repair_access)
        user = temporary_user(Access(account, (USER_INFO,)), seed, time.time())
        accepted = await system_key.accepting(every, user, self.request.seconds)
        if len(accepted) == len(every):
            return seed
        is_added = any(each.key_salt for each in (found.token for found in cluster.accounts if found.key == account))
        if not is_added and not accepted:
            raise RepairRefused("the servers reject a user from the seed in symphony.config. Run `symphony-doctor run`")
        return None if is_added else seed

    async def _add_key(self, found: SystemKey) -> str | None:
        """Plan, confirm and add the key. An interrupted run is continued."""
        key, through = found.with_key(), await found.accepting()
        shell = None if through else shells_of(self.request, self.options, key.cluster)[key.node.name]
        if shell is not None and (why := _obstacle(key.cluster, shell.name)):
            raise RepairRefused(f"this needs one restart of {shell.name}, which is not safe now. {why}")
        for line in _plan(key, shell):
            self.tell(line)
        if self.options.dry_run:
            return None
        if not self.agrees("Apply this plan?"):
            raise NoCredentials("nothing was changed")
        self.journal.prepare()
        with locked([self.journal.directory, *key.repair_access.directories.values()]):
            entry = self._entry(key)
            self.journal.append(replace(entry, before={"issued_at": found.jwt.issued_at, "jwt": key.path}))
            try:
                if shell is not None:
                    await key.write()
                    key = await self._restart(key, shell)
                await key.push(through or await key.accepting())
            except (RepairRefused, RepairFailed, NodeFailed) as error:
                self.journal.append(replace(entry, at=journals.now(), phase=journals.FAILED, words=str(error)))
                raise NoCredentials(
                    f"{error}. Run the same command again to continue, or `symphony-doctor fix undo {entry.step}`"
                ) from None
            words = f"{plural(len(key.endpoints), 'server')} accepted the key"
            self.journal.append(replace(entry, at=journals.now(), phase=journals.DONE, words=words))
        self.tell(f"{words}. To remove it: symphony-doctor fix undo {entry.step}")
        rediagnose = partial(diagnose_with_snapshot, self.request, load_checks(()).checks, self.known)
        if shell is not None and not await caught_up(rediagnose, shell.name):
            self.tell(f"{shell.name} is not healthy after its restart. Run `symphony-doctor run`")
        return key.seed

    def _entry(self, key: SystemKey) -> Entry:
        public = nkey.public_of_seed(key.seed or "")
        earlier = (each for each in last_of_each(self.journal.entries()).values() if each.action == system_key.ACTION)
        step = next((each.step for each in earlier if each.parameters.get("key") == public), None)
        return Entry(
            at=journals.now(),
            step=step or f"{secrets.token_hex(3)}-1",
            phase=journals.BEGAN,
            action=system_key.ACTION,
            title="Add a signing key to the system account",
            where=key.path,
            finding="",
            parameters={"account": key.jwt.subject, "key": public, "node": key.node.name},
            cluster=cluster_title(key.cluster),
        )

    async def _restart(self, key: SystemKey, shell: NodeShell) -> SystemKey:
        """Restart the node, and wait until it accepts the key and has its routes."""
        self.tell(f"{shell.name}: restart ...")
        await shell.control("restart")
        up = sum(node.is_up or node.name == shell.name for node in key.cluster.nodes)
        until = time.monotonic() + _STARTS_WITHIN
        request = replace(self.request, uses_seeds=False, read_logs=False)
        while time.monotonic() < until:
            await asyncio.sleep(0.5)
            key = replace(key, cluster=await observe(request, self.known))
            if sum(node.is_up for node in key.cluster.nodes) >= up and await key.accepting():
                return key
        raise RepairFailed(f"{shell.name} does not accept the key {_STARTS_WITHIN:g} s after its restart")


def _obstacle(cluster: Cluster, name: str) -> str:
    """Return why the node must not restart. What only the system account can see is a cost in the plan instead."""
    node = cluster.node(name)
    serves = node is not None and node.is_up and cluster.size > 1
    objections = Gate(cluster, is_preview=True).objections((name,), Operation.RESTART if serves else Operation.START)
    # a stream or a consumer with one replica is away for seconds, and cannot be scaled without credentials
    accepted = {Ground.SINGLE_COPY, Ground.UNKNOWN} if serves else set()
    if serves and not stopping(cluster, (name,)).keeps_quorum:
        accepted.remove(Ground.UNKNOWN)
    return " ".join(f"{each.sentence}." for each in objections if each.ground not in accepted)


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
