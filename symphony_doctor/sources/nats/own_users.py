"""Users that the doctor makes for itself from the seeds in symphony.config. They exist in memory only."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import Final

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
STREAM_LIST: Final = "$JS.API.STREAM.LIST"
CLUSTER_INFO: Final = "cirata.services.cluster.info"

_ENDPOINTS: Final = ("VARZ", "ROUTEZ", "JSZ", "RAFTZ", "HEALTHZ", "CONNZ", "ACCOUNTZ", "SUBSZ")
SYSTEM_SUBJECTS: Final = (
    *(f"$SYS.REQ.SERVER.*.{each}" for each in _ENDPOINTS),
    *(USER_INFO, STATZ, "$SYS.REQ.CLAIMS.LIST", "$SYS.REQ.CLAIMS.PACK", "$SYS.REQ.ACCOUNT.*.CLAIMS.LOOKUP"),
)
"""All requests of a diagnosis to the system account. None of them changes anything."""

READ_SUBJECTS: Final = (
    *SYSTEM_SUBJECTS,
    "$SYS.REQ.SERVER.PING",
    *(f"$SYS.REQ.SERVER.*.{each}" for each in ("STATSZ", "IDZ", "GATEWAYZ", "LEAFZ", "IPQUEUESZ")),
    *(f"$SYS.REQ.ACCOUNT.*.{each}" for each in ("INFO", "JSZ", "CONNZ", "STATZ")),
)
"""The same, and those of ``nats server list``, ``report`` and ``check``."""

REPAIR_SUBJECTS: Final = ("$SYS.>", "$JS.API.>")

_SYMPHONY_SUBJECTS: Final = (USER_INFO, STATZ, STREAM_LIST, CLUSTER_INFO)

LIFETIME: Final = 15 * 60.0
"""Seconds for which a user is valid: longer than ``--watch`` keeps a connection."""


class Signer(Struct, frozen=True):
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

    system: Signer | None = None
    symphony: Signer | None = None

    def users(self, lifetime: float) -> tuple[Credentials | None, Credentials | None]:
        """Make the users of a diagnosis: that of the system account, and that of the Symphony account."""
        return (
            self.system.user(SYSTEM_SUBJECTS, lifetime) if self.system else None,
            self.symphony.user(_SYMPHONY_SUBJECTS, lifetime) if self.symphony else None,
        )


async def find_signers(nodes: Sequence[NodeFiles], systems: Mapping[str, FileSystem], deadline: Deadline) -> Signers:
    """Return the seeds of the first node that has any. Prefer the operator and system account of most nodes."""
    identities = Counter(map(_identity, nodes))
    for node in sorted(nodes, key=lambda each: -identities[_identity(each)]):
        if isinstance(node.symphony_config, Missing) or not node.symphony_config.value.seeds:
            continue
        files = systems[node.directory]
        path = node.symphony_config.value.path
        try:
            content = await files.settle(partial(files.read_file, path, CONFIG_LIMIT), deadline)
        except (UnreachedError, TimeoutError):
            continue
        found = _signers(node, content.value) if isinstance(content, Seen) else Signers()
        if found != Signers():
            return found
    return Signers()


def _signers(node: NodeFiles, content: bytes) -> Signers:
    tokens = _configured_tokens(node)
    operators = [each for each in tokens if each.kind == "operator"]
    system = _identity(node)[0]
    files = node.account_files.value if isinstance(node.account_files, Seen) else ()
    wanted = dict.fromkeys(filter(None, (system, *(each.subject for each in tokens if each.kind == "account"))))
    # a server keeps the JWT in its resolver unless the preloaded one is newer
    tokens = [*(each.token for each in files if each.account in wanted and isinstance(each.token, Token)), *tokens]
    found: dict[bool, Signer] = {}
    for account in wanted:
        own = (each for each in tokens if each.subject == account and each.signature_valid)
        newest = max(own, key=lambda each: each.issued_at or 0, default=None)
        seed = signer_in(content, newest, user_signers(newest, operators)) if newest is not None else None
        if seed is not None:
            found.setdefault(account == system, Signer(account, seed, node.symphony_config.where))
    return Signers(found.get(True), found.get(False))


def _configured_tokens(node: NodeFiles) -> list[Token]:
    """Return the JWTs of operators and accounts in the two configuration files."""
    symphony = node.symphony_config.value.tokens if isinstance(node.symphony_config, Seen) else ()
    found: list[object] = [each.value for each in symphony]
    if isinstance(node.nats_config, Seen):
        config = node.nats_config.value
        found += (*(each.value for each in config.operators), *(each.token for each in config.preload))
    return [each for each in found if isinstance(each, Token)]


def _identity(node: NodeFiles) -> tuple[str | None, frozenset[str]]:
    """Return the system account and the operators of a node."""
    operators = [each for each in _configured_tokens(node) if each.kind == "operator"]
    system = node.system_account or next((each.system_account for each in operators if each.system_account), None)
    return system, frozenset(each.subject for each in operators)
