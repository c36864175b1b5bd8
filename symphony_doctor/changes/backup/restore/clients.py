"""The readers of the streams of a restore, as the system account reports them: accounts and connected clients."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from symphony_doctor.changes.backup.restore.origins import AnyStream, Key, OriginIndex, upstreams
from symphony_doctor.changes.backup.restore.plan import RestorePlan, RestoreSituation
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.concurrency import for_each
from symphony_doctor.changes.jetstream.ledger import Servers
from symphony_doctor.changes.jetstream.resolvers import look_up
from symphony_doctor.formats.nats.jwt_change import claims_of, issued_at, trusted_jwts
from symphony_doctor.model.command import shell_line
from symphony_doctor.model.keys import trusted_signers
from symphony_doctor.model.policy import SYSTEM_BUCKETS


async def read_imports(system: JetStreamClient, situation: RestoreSituation) -> OriginIndex:
    """Read the JWT imports of each account with a stream that mirrors or sources a stream of another account.

    Such a stream names its origin only by an API prefix, and the imports show which account is behind that prefix.
    Return an index that resolves these origins. Both live and saved streams count. Raises ``RequestFailed``.
    """
    signers = trusted_signers(situation.cluster)
    server_count = _count_running_nodes(situation)

    async def read_account(account: str) -> tuple[str, list[Any]]:
        """Return an account's key, and the imports of its newest JWT in the resolvers or in the backup."""
        responses = await look_up(system, account, server_count)
        jwts = list(trusted_jwts(responses, account, signers))
        if saved_jwt := situation.jwts.get(account):
            jwts.append(saved_jwt)
        if not jwts:
            return account, []
        newest = max(jwts, key=issued_at)
        return account, claims_of(newest)["nats"].get("imports") or []

    imports = await for_each(read_account, _importing_accounts(situation))
    return OriginIndex(dict(imports))


def _count_running_nodes(situation: RestoreSituation) -> int:
    """Return the number of nodes that are up, which is how many responses a request to all servers waits for."""
    return sum(1 for node in situation.cluster.nodes if node.is_up)


def _importing_accounts(situation: RestoreSituation) -> set[str]:
    """Return the keys of the accounts with a live or saved stream that mirrors or sources from another account.

    An interrupted restore may have deleted a mirror, which then only the journal records. The accounts of such
    mirrors are included too.
    """
    streams: list[AnyStream] = [*situation.streams.values(), *situation.manifest.streams]
    importers = {stream.account for stream in streams if _has_external_origin(stream)}
    with_unfinished_mirrors = {account for account, _ in situation.history.mirrors}
    return importers | with_unfinished_mirrors


def _has_external_origin(stream: AnyStream) -> bool:
    """Tell whether a stream mirrors or sources a stream of another account or JetStream domain."""
    return any(origin.get("external") for origin in upstreams(stream.config))


async def client_notes(
    system: JetStreamClient, situation: RestoreSituation, plan: RestorePlan, options: list[str]
) -> list[str]:
    """Return the lines of a restore's plan that name the clients to restart afterwards; none if no client is affected.

    A watcher waits for the sequence after the last one that it has seen. If it has seen 100 and the restored stream
    ends at 80, it skips the next 20 messages. If a system bucket changes, Symphony itself needs a restart, and
    ``options`` are for that printed command.
    """
    # this includes the streams that an unfinished earlier run has restored
    changed_streams = {step.saved.key for step in plan.streams if step.action.changes} | situation.history.unfinished
    notes = []
    if reader_lines := await _list_readers(system, situation, plan, sorted(changed_streams)):
        notes += ["Watchers miss restored keys and skip new ones. After the restore, restart:", *reader_lines]
    if any(name in SYSTEM_BUCKETS for _, name in changed_streams):
        restart = shell_line("symphony-doctor", "restart", *options)
        notes += ["Symphony can have watchers and caches. After the restore, restart it:", f"  {restart}"]
    return notes


async def _list_readers(
    system: JetStreamClient, situation: RestoreSituation, plan: RestorePlan, streams: list[Key]
) -> list[str]:
    """Return a line for each client connection that may read one of the ``streams``.

    The connections are found by their subscriptions to the deliver subjects of the streams' consumers.
    """
    servers = Servers(system, _count_running_nodes(situation))
    deliver_subjects = _deliver_subjects(streams, situation, plan)

    async def list_clients(account: str) -> list[str]:
        """Return the sorted lines for the connections of one account."""
        responses = await servers.ask(
            f"$SYS.REQ.ACCOUNT.{account}.CONNZ", dict[str, Any], subscriptions=True, limit=2**16
        )
        account_name = plan.names.get(account, account)
        readers = _possible_readers(responses.values(), deliver_subjects[account])
        return sorted(_connection_line(account_name, connection) for connection in readers)

    lines = []
    for account_lines in await for_each(list_clients, deliver_subjects):
        lines += account_lines
    return lines


def _possible_readers(
    connz_responses: Iterable[dict[str, Any] | None], deliver_subjects: set[str | None]
) -> Iterator[dict[str, Any]]:
    """Yield the connections in the servers' CONNZ responses that subscribe to one of the consumers' deliver subjects.

    ``None`` among the subjects stands for a reader that no subject identifies, such as that of a pull consumer. Any
    connection can be that reader, so all are yielded.
    """
    may_be_any_client = None in deliver_subjects
    for connz in connz_responses:
        connections = (connz or {}).get("connections") or ()
        for connection in connections:
            is_subscribed = not deliver_subjects.isdisjoint(connection.get("subscriptions_list", ()))
            if is_subscribed or may_be_any_client:
                yield connection


def _connection_line(account_name: str, connection: dict[str, Any]) -> str:
    """Return the indented line that names a client connection by its account, name and address."""
    name = connection.get("name") or "no name"
    return f"  {account_name}: {name} at {connection.get('ip')}:{connection.get('port')}"


def _deliver_subjects(
    streams: Iterable[Key], situation: RestoreSituation, plan: RestorePlan
) -> dict[str, set[str | None]]:
    """Return by account the deliver subjects of the consumers of some streams. Their subscribers read those streams.

    ``None`` in a set means that some reader cannot be identified by a subject: it has a pull consumer, or it has
    lost its consumer together with the stream.
    """
    subjects = dict[str, set[str | None]]()
    for key in streams:
        account, _ = key
        live = situation.streams.get(key)
        # an unfinished restore has replaced the stream, or it was created again after the backup
        has_lost_consumers = key in situation.history.unfinished or key in plan.recreated
        if live is None or has_lost_consumers:
            subjects.setdefault(account, set()).add(None)
            continue
        for consumer in live.consumers:
            subjects.setdefault(account, set()).add(consumer.config.get("deliver_subject"))
    return subjects
