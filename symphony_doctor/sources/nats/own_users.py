"""Users that the doctor makes for itself from the seeds in symphony.config. They exist in memory only."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Container, Iterable, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from msgspec import Struct

from symphony_doctor.formats.nats.seeds import make_user, new_inbox, signer_in
from symphony_doctor.model.access import user_signers
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.identity import Token
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.files.file_system import FileSystem, UnreachedError
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.node.directory import CONFIG_LIMIT
from symphony_doctor.sources.observation import NodeFiles

USER_INFO: Final = "$SYS.REQ.USER.INFO"
STATZ: Final = "$SYS.REQ.ACCOUNT.PING.STATZ"
INCLUDE_UNUSED: Final = b'{"include_unused":true}'
"""The body of a STATZ request. Without it, a server on which the account has no client does not respond."""
STREAM_LIST: Final = "$JS.API.STREAM.LIST"
CLUSTER_INFO: Final = "cirata.services.cluster.info"

_ENDPOINTS: Final = ("VARZ", "ROUTEZ", "JSZ", "RAFTZ", "HEALTHZ", "CONNZ", "ACCOUNTZ", "SUBSZ")
SYSTEM_SUBJECTS: Final = (
    *(f"$SYS.REQ.SERVER.*.{endpoint}" for endpoint in _ENDPOINTS),
    *(USER_INFO, STATZ, "$SYS.REQ.CLAIMS.LIST", "$SYS.REQ.CLAIMS.PACK", "$SYS.REQ.ACCOUNT.*.CLAIMS.LOOKUP"),
)
"""All requests of a diagnosis to the system account. None of them changes anything."""

READ_SUBJECTS: Final = (
    *SYSTEM_SUBJECTS,
    "$SYS.REQ.SERVER.PING",
    *(f"$SYS.REQ.SERVER.*.{endpoint}" for endpoint in ("STATSZ", "IDZ", "GATEWAYZ", "LEAFZ", "IPQUEUESZ")),
    *(f"$SYS.REQ.ACCOUNT.*.{endpoint}" for endpoint in ("INFO", "JSZ", "CONNZ", "STATZ")),
)
"""The same, and those of ``nats server list``, ``report`` and ``check``."""

REPAIR_SUBJECTS: Final = ("$SYS.>", "$JS.API.>")

_SYMPHONY_SUBJECTS: Final = (USER_INFO, STATZ, STREAM_LIST, CLUSTER_INFO)

LIFETIME: Final = 15 * 60.0
"""Seconds for which a user is valid: longer than ``--watch`` keeps a connection."""


class UserSigner(Struct, frozen=True):
    """A seed that can sign users of an account, and the file that it is from."""

    account: str
    seed: str
    source: str

    def __repr__(self) -> str:
        """Show no key."""
        return f"Signer({self.account})"

    def user(self, publish: Iterable[str], lifetime: float) -> Credentials:
        """Make a user that can publish to these subjects, and receives only the replies."""
        inbox = new_inbox()
        made = make_user(self.account, self.seed, publish, (f"{inbox}.>",), time.time(), lifetime)
        return Credentials(made=made, label=self.source, inbox_prefix=inbox)


class Signers(Struct, frozen=True):
    """The seeds for the system account and for the Symphony account, as far as a node has them."""

    system: UserSigner | None = None
    symphony: UserSigner | None = None

    def users(self, lifetime: float) -> tuple[Credentials | None, Credentials | None]:
        """Make the users of a diagnosis: that of the system account, and that of the Symphony account."""
        return (
            self.system.user(SYSTEM_SUBJECTS, lifetime) if self.system else None,
            self.symphony.user(_SYMPHONY_SUBJECTS, lifetime) if self.symphony else None,
        )


class _NodeIdentity(NamedTuple):
    """The public keys of the system account and of the operators that a node is configured with."""

    system_account: str | None
    operators: frozenset[str]


async def find_signers(nodes: Sequence[NodeFiles], systems: Mapping[str, FileSystem], deadline: Deadline) -> Signers:
    """Return the usable seeds in the symphony.config of the first node that has any; no seeds if no node has.

    Nodes with the most common operator and system account are tried first. The file is read again, because the parsed
    configuration keeps no seed. ``systems`` has the file system of each node by its directory.
    """
    nodes_per_identity = Counter(map(_identity, nodes))
    for node in sorted(nodes, key=lambda node: -nodes_per_identity[_identity(node)]):
        if isinstance(node.symphony_config, Missing) or not node.symphony_config.value.seeds:
            continue
        file_system = systems[node.directory]
        path = node.symphony_config.value.path
        try:
            content = await file_system.settle(partial(file_system.read_file, path, CONFIG_LIMIT), deadline)
        except (UnreachedError, TimeoutError):
            continue  # another node may have the same seeds
        signers = _signers_in(node, content.value) if isinstance(content, Seen) else Signers()
        if signers.system or signers.symphony:
            return signers
    return Signers()


def _signers_in(node: NodeFiles, symphony_config: bytes) -> Signers:
    """Return the seeds in a node's symphony.config that can sign users of the system account and the Symphony account.

    The newest valid JWT of an account decides which keys may sign its users. The first configured account that has
    a seed, and is not the system account, counts as the Symphony account.
    """
    configured_tokens = _configured_tokens(node)
    operators = [token for token in configured_tokens if token.kind == "operator"]
    system_account = _identity(node).system_account
    system_signer = symphony_signer = None
    for account, token in _account_jwts_in_effect(node, system_account, configured_tokens).items():
        # find a seed in the file whose public key may sign users under this JWT
        seed = signer_in(symphony_config, token, user_signers(token, operators))
        if seed is None:
            continue
        signer = UserSigner(account, seed, node.symphony_config.where)
        if account == system_account:
            system_signer = signer
        elif symphony_signer is None:
            symphony_signer = signer
    return Signers(system_signer, symphony_signer)


def _account_jwts_in_effect(
    node: NodeFiles, system_account: str | None, configured_tokens: list[Token]
) -> dict[str, Token]:
    """Return the newest valid JWT of the system account and of each account in a node's configuration, in that order.

    The JWTs come from the node's resolver directory and from ``configured_tokens``. A server keeps the JWT in its
    resolver unless the preloaded one is newer, so the resolver's JWT wins a tie.
    """
    configured_accounts = [token.subject for token in configured_tokens if token.kind == "account"]
    accounts = dict.fromkeys(filter(None, (system_account, *configured_accounts)))
    tokens = [*_resolver_tokens(node, accounts), *configured_tokens]
    newest_tokens = {}
    for account in accounts:
        valid_tokens = [token for token in tokens if token.subject == account and token.signature_valid]
        if valid_tokens:
            newest_tokens[account] = max(valid_tokens, key=lambda token: token.issued_at or 0)
    return newest_tokens


def _resolver_tokens(node: NodeFiles, accounts: Container[str]) -> list[Token]:
    """Return the JWTs of these accounts that could be read from a node's resolver directory."""
    files = node.account_files.value if isinstance(node.account_files, Seen) else ()
    return [file.token for file in files if file.account in accounts and isinstance(file.token, Token)]


def _configured_tokens(node: NodeFiles) -> list[Token]:
    """Return the JWTs of operators and accounts in the two configuration files."""
    candidates: list[object] = []
    if isinstance(node.symphony_config, Seen):
        candidates += [setting.value for setting in node.symphony_config.value.tokens]
    if isinstance(node.nats_config, Seen):
        candidates += [operator.value for operator in node.nats_config.value.operators]
        candidates += [preloaded.token for preloaded in node.nats_config.value.preload]
    return [candidate for candidate in candidates if isinstance(candidate, Token)]


def _identity(node: NodeFiles) -> _NodeIdentity:
    """Return the identity of a node. If it configures no system account, the first that an operator names applies."""
    operators = [token for token in _configured_tokens(node) if token.kind == "operator"]
    named_by_operator = next((operator.system_account for operator in operators if operator.system_account), None)
    return _NodeIdentity(
        node.system_account or named_by_operator, frozenset(operator.subject for operator in operators)
    )
