"""The cryptographic identity of a lab: operator, system account, Symphony account, users."""

from __future__ import annotations

import secrets
import time

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.nats import jwt_make
from symphony_doctor.formats.nats.nkey import NkeyKind, create_seed, public_of_seed

MIRROR_API = "JS.symphony.API"
MIRROR_DELIVERY = "symphony.deliver"
_SYSTEM = "SYS"
_SYMPHONY = "symphony"
_USERS = ("alice", "bob", "carol", "dave", "erin", "frank", "grace", "heidi")


class AccountKeys(Struct, frozen=True):
    """An account with what is needed to sign for it."""

    name: str
    seed: str
    jwt: str

    @property
    def key(self) -> str:
        """The public key."""
        return public_of_seed(self.seed)


class LabIdentity(Struct, frozen=True):
    """What one run of the setup wizard makes."""

    operator_seed: str
    operator_signing_seed: str
    operator_jwt: str
    system: AccountKeys
    symphony: AccountKeys
    symphony_signing_seed: str
    storage_salt: str


def create_identity() -> LabIdentity:
    """Create an operator, a system account and a Symphony account with new keys, as the setup wizard does."""
    unsigned = LabIdentity(
        operator_seed=create_seed(NkeyKind.OPERATOR),
        operator_signing_seed=create_seed(NkeyKind.OPERATOR),
        operator_jwt="",
        system=AccountKeys(_SYSTEM, create_seed(NkeyKind.ACCOUNT), ""),
        symphony=AccountKeys(_SYMPHONY, create_seed(NkeyKind.ACCOUNT), ""),
        symphony_signing_seed=create_seed(NkeyKind.ACCOUNT),
        storage_salt=secrets.token_hex(16),
    )
    return sign_all(unsigned)


def sign_all(identity: LabIdentity) -> LabIdentity:
    """Return an identity with new JWTs for its seeds."""
    return replace(
        identity,
        operator_jwt=sign_operator(identity),
        system=replace(identity.system, jwt=sign_system(identity)),
        symphony=replace(identity.symphony, jwt=sign_symphony(identity)),
    )


def sign_operator(identity: LabIdentity) -> str:
    """Sign the JWT of the operator."""
    claims = jwt_make.operator_claims(
        public_of_seed(identity.operator_seed),
        "symphony",
        system_account=identity.system.key,
        signing_keys=[public_of_seed(identity.operator_signing_seed)],
    )
    return jwt_make.encode(claims, identity.operator_seed, issued_at=int(time.time()))


def sign_system(identity: LabIdentity) -> str:
    """Sign the JWT of the system account."""
    claims = jwt_make.account_claims(identity.system.key, identity.system.name)
    return jwt_make.encode(claims, identity.operator_seed, issued_at=int(time.time()))


def sign_symphony(identity: LabIdentity, *, issued_at: int | None = None) -> str:
    """Sign the JWT of the Symphony account."""
    claims = jwt_make.account_claims(
        identity.symphony.key,
        identity.symphony.name,
        jetstream=jwt_make.UNLIMITED_JETSTREAM,
        signing_keys=[public_of_seed(identity.symphony_signing_seed)],
        exports=_mirror_exports(),
    )
    when = int(time.time()) if issued_at is None else issued_at
    return jwt_make.encode(claims, identity.operator_seed, issued_at=when)


def user_name(index: int) -> str:
    """Name the index-th user of a lab."""
    return _USERS[index] if index < len(_USERS) else f"user{index + 1}"


def create_user_account(identity: LabIdentity, name: str, *, jetstream: bool = True) -> AccountKeys:
    """Make an account as Symphony does for a user: its own JetStream, the Symphony buckets imported."""
    seed = create_seed(NkeyKind.ACCOUNT)
    return AccountKeys(name, seed, sign_user_account(identity, seed, name, jetstream=jetstream))


def sign_user_account(
    identity: LabIdentity,
    seed: str,
    name: str,
    *,
    jetstream: bool = True,
    issued_at: int | None = None,
) -> str:
    """Sign the JWT of a user account, which imports the system buckets, with the operator's signing key.

    Faults pass another ``identity`` to get a foreign JWT, or an earlier ``issued_at`` to get a stale one.
    """
    key = public_of_seed(seed)
    claims = jwt_make.account_claims(
        key,
        name,
        jetstream=jwt_make.UNLIMITED_JETSTREAM if jetstream else None,
        imports=mirror_imports(key, identity.symphony.key),
    )
    when = int(time.time()) if issued_at is None else issued_at
    return jwt_make.encode(claims, identity.operator_signing_seed, issued_at=when)


def credentials(account: AccountKeys, user: str) -> str:
    """Create a user of an account, and return the text of its credentials file."""
    seed = create_seed(NkeyKind.USER)
    claims = jwt_make.user_claims(public_of_seed(seed), user)
    return jwt_make.credentials_file(jwt_make.encode(claims, account.seed, issued_at=int(time.time())), seed)


def _mirror_exports() -> list[dict[str, str]]:
    service = {"type": "service", "response_type": "Stream"}
    return [
        {"name": "mirror-consumers", "subject": "$JS.API.CONSUMER.>", **service},
        {"name": "mirror-flow-control", "subject": "$JS.FC.>", **service},
        {"name": "mirror-delivery", "subject": f"{MIRROR_DELIVERY}.>", "type": "stream"},
    ]


def mirror_imports(user_key: str, symphony_key: str) -> list[dict[str, str]]:
    """Return the imports by which a user account mirrors the system buckets of the Symphony account.

    A mirror needs three: the API that creates its consumer on the origin, the flow control of that consumer, and the
    subjects on which the messages are delivered to this account.
    """
    service = {"account": symphony_key, "type": "service"}
    local = f"{MIRROR_API}.CONSUMER.>"
    return [
        {"name": "mirror-consumers", "subject": "$JS.API.CONSUMER.>", "local_subject": local, **service},
        {"name": "mirror-flow-control", "subject": "$JS.FC.>", **service},
        {
            "name": "mirror-delivery",
            "subject": f"{MIRROR_DELIVERY}.{user_key}.>",
            "account": symphony_key,
            "type": "stream",
        },
    ]
