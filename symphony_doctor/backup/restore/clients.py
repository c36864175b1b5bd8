"""The readers of the streams of a restore, as the system account reports them: accounts and connected clients."""

from __future__ import annotations

from typing import Any

from symphony_doctor.backup.restore.origins import AnyStream, OriginIndex, upstreams
from symphony_doctor.backup.restore.plan import RestorePlan, Situation
from symphony_doctor.formats.nats.jwt_change import claims_of, issued_at, trusted_jwts
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.concurrency import for_each
from symphony_doctor.jetstream.ledger import Servers
from symphony_doctor.jetstream.resolvers import look_up
from symphony_doctor.model.command import shell_line
from symphony_doctor.model.keys import trusted_signers
from symphony_doctor.model.policy import SYSTEM_BUCKETS


async def read_imports(system: JetStream, situation: Situation) -> OriginIndex:
    """Read the imports of the accounts that follow streams of others. Raises ``RequestFailed``."""
    every: list[AnyStream] = [*situation.streams.values(), *situation.manifest.streams]
    trusted = trusted_signers(situation.cluster)
    keys = {each.account for each in every if any(origin.get("external") for origin in upstreams(each.config))}

    async def read(key: str) -> tuple[str, list[Any]]:
        held = trusted_jwts(await look_up(system, key, sum(it.is_up for it in situation.cluster.nodes)), key, trusted)
        jwt = max(filter(None, (*held, situation.jwts.get(key))), key=issued_at, default=None)
        return key, (jwt and claims_of(jwt)["nats"].get("imports")) or []

    return OriginIndex(dict(await for_each(read, keys | {key[0] for key in situation.history.mirrors})))


async def client_notes(system: JetStream, situation: Situation, plan: RestorePlan, options: list[str]) -> list[str]:
    """Name the clients that must reconnect: a watcher waits for the sequence after the last one that it has seen."""
    changed = {each.saved.key for each in plan.streams if each.action.changes} | situation.history.unfinished
    servers = Servers(system, sum(it.is_up for it in situation.cluster.nodes))
    subjects = dict[str, set[str | None]]()
    for key in sorted(changed):
        # no subject leads to the client of a pull consumer, or to one that has lost its consumer
        live = None if key in situation.history.unfinished or key in plan.recreated else situation.streams.get(key)
        for config in [each.config for each in live.consumers] if live else [{}]:
            subjects.setdefault(key[0], set()).add(config.get("deliver_subject"))

    async def clients(key: str) -> list[str]:
        found = await servers.ask(f"$SYS.REQ.ACCOUNT.{key}.CONNZ", dict[str, Any], subscriptions=True, limit=2**16)
        return sorted(
            f"  {plan.names.get(key, key)}: {each.get('name') or 'no name'} at {each.get('ip')}:{each.get('port')}"
            for connz in found.values()
            for each in (connz or {}).get("connections") or ()
            if subjects[key] & {None, *each.get("subscriptions_list", ())}
        )

    if notes := [line for each in await for_each(clients, subjects) for line in each]:
        notes.insert(0, "Watchers miss restored keys and skip new ones. After the restore, restart:")
    if any(key[1] in SYSTEM_BUCKETS for key in changed):
        restart = shell_line("symphony-doctor", "restart", *options)
        notes += ["Symphony can have watchers and caches. After the restore, restart it:", f"  {restart}"]
    return notes
