"""Sound files and answers, the same in every run: what the readers are given, spoilt."""

from __future__ import annotations

import tarfile
from functools import cache
from pathlib import Path
from typing import Final

from symphony_doctor.formats.nats import jwt_make, nkey
from symphony_doctor.formats.nats.nkey import NkeyKind
from symphony_doctor.lab.identity import AccountKeys, LabIdentity
from symphony_doctor.lab.layout import symphony_config

FIXTURES: Final = Path(__file__).parents[2] / "fixtures"
SOUND: Final = Path(__file__).parent / "sound"
FOUND: Final = Path(__file__).parent / "found"
"""What once made a reader fail, by the reader's name: it is tried in every run."""

_ISSUED: Final = 1_790_000_000


def _seed(kind: NkeyKind, number: int) -> str:
    return nkey.encode_seed(kind, bytes([number]) * 32)


@cache
def identity() -> LabIdentity:
    """Return an identity that is made of fixed seeds."""
    operator = _seed(NkeyKind.OPERATOR, 1)
    signing = _seed(NkeyKind.OPERATOR, 2)
    accounts = {}
    for name, number, limits in (("SYS", 3, None), ("symphony", 4, jwt_make.UNLIMITED_JETSTREAM)):
        seed = _seed(NkeyKind.ACCOUNT, number)
        claims = jwt_make.account_claims(nkey.public_of_seed(seed), name, jetstream=limits)
        accounts[name] = AccountKeys(name, seed, jwt_make.encode(claims, operator, issued_at=_ISSUED))
    claims = jwt_make.operator_claims(
        nkey.public_of_seed(operator),
        "symphony",
        system_account=accounts["SYS"].key,
        signing_keys=[nkey.public_of_seed(signing)],
        operator_service_urls=["nats://localhost:4222"],
    )
    token = jwt_make.encode(claims, operator, issued_at=_ISSUED)
    symphony_signing = _seed(NkeyKind.ACCOUNT, 5)
    return LabIdentity(operator, signing, token, accounts["SYS"], accounts["symphony"], symphony_signing, "5a17" * 8)


@cache
def credentials() -> str:
    """Return the credentials file of a user of the system account."""
    seed = _seed(NkeyKind.USER, 6)
    claims = jwt_make.user_claims(nkey.public_of_seed(seed), "doctor", publish=["$SYS.REQ.>"], expires_at=_ISSUED * 2)
    return jwt_make.credentials_file(jwt_make.encode(claims, identity().system.seed, issued_at=_ISSUED), seed)


def tokens() -> tuple[bytes, ...]:
    """Return a JWT of each kind."""
    user = credentials().split("\n")[1]
    return tuple(each.encode() for each in (identity().operator_jwt, identity().symphony.jwt, user))


def symphony_configs() -> tuple[bytes, ...]:
    """Return symphony.config of a node."""
    return (symphony_config(identity(), 8080).encode(),)


@cache
def files(folder: Path) -> tuple[bytes, ...]:
    """Return the files below a folder."""
    return tuple(path.read_bytes() for path in sorted(folder.rglob("*")) if path.is_file())


@cache
def bundled(suffix: str, schema: int = 4) -> tuple[bytes, ...]:
    """Return the files of a recorded bundle whose names end so: what real servers answered, for one."""
    with tarfile.open(FIXTURES / "bundles" / f"schema-{schema}.tar.gz") as bundle:
        members = [member for member in bundle if member.name.endswith(suffix)]
        found = [bundle.extractfile(member) for member in members]
        return tuple(each.read() for each in found if each is not None)
