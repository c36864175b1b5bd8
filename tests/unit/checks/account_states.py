"""Clusters with changed accounts."""

from __future__ import annotations

from msgspec.structs import replace

from symphony_doctor.api import Cluster, Seen, StreamState
from symphony_doctor.model.accounts import Account, AccountFile
from symphony_doctor.testing import OPERATOR, SYMPHONY, USER, changed, healthy, rebuilt, token

from .judging import with_streams


def with_user(cluster: Cluster, node: str, **claims: object) -> Cluster:
    """Give a node another JWT of the user's account, in its file and in what is known of it."""
    there = cluster.node(node)
    assert there is not None
    assert isinstance(there.account_files, Seen)
    assert isinstance(there.account_claims, Seen)
    jwt = replace(token("account", USER, OPERATOR), **claims)
    files = tuple(
        AccountFile(file.name, file.size, jwt) if file.account == USER else file for file in there.account_files.value
    )
    known = tuple(
        Account(each.key, each.name, jwt, each.where) if each.key == USER else each
        for each in there.account_claims.value
    )
    return changed(cluster, node, account_files=Seen(files, "accounts"), account_claims=Seen(known, "accounts"))


def everywhere(cluster: Cluster, **claims: object) -> Cluster:
    for node in cluster.nodes:
        cluster = with_user(cluster, node.name, **claims)
    return cluster


BOTH = ("service", "stream")


def sharing(exports: tuple[str, ...], imports: tuple[tuple[str, str], ...], prefix: str = "JS.symphony.API") -> Cluster:
    """Let the user mirror a bucket of the Symphony account, with these exports and imports."""

    def mirror(_: str, state: StreamState) -> StreamState:
        if state.config.mirror is None:
            return state
        settings = (("mirror.external.api", f'"{prefix}"'),)
        return replace(state, config=replace(state.config, settings=settings))

    cluster = with_streams(healthy(), mirror)
    for node in cluster.nodes:
        claims = tuple(
            replace(each, token=replace(each.token, exports=exports if each.key == SYMPHONY else (), imports=imports))
            for each in node.account_claims.get()
        )
        cluster = changed(cluster, node.name, account_claims=Seen(claims, "accounts"))
    return rebuilt(cluster, cluster.nodes)


def connected(**clients: int | None) -> Cluster:
    """Let the user have so many clients on each node; ``None`` where a server does not tell."""
    cluster = healthy(3)
    for name, count in clients.items():
        node = cluster.node(name)
        assert node is not None
        assert isinstance(node.server, Seen)
        reported = None if count is None else ((USER, count),)
        server = replace(node.server, value=replace(node.server.value, account_connections=reported))
        cluster = changed(cluster, name, server=server)
    return cluster


def lacking(cluster: Cluster, node: str) -> Cluster:
    """Take the user's account away from one node's resolver."""
    there = cluster.node(node)
    assert there is not None
    assert isinstance(there.accounts, Seen)
    return changed(cluster, node, accounts=Seen(there.accounts.value - {USER}, "accounts"))
