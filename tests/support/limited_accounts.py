"""The first user account of a lab, with other limits and the typed client."""

import time

from symphony_doctor.changes.jetstream.login import LoginEndpoint, connect
from symphony_doctor.formats.nats import jwt_make, nkey
from symphony_doctor.formats.nats.jwt import decode
from symphony_doctor.formats.nats.jwt_change import claims_of
from symphony_doctor.formats.nats.seeds import MadeUser
from symphony_doctor.lab import control
from symphony_doctor.lab.ports import HOST
from symphony_doctor.sources.nats.credentials import Credentials


async def limit_account(lab, **limits):
    claims = claims_of(decode(lab.keys.users[0].jwt))
    claims["nats"]["limits"] |= limits
    jwt = jwt_make.encode(claims, lab.keys.identity.operator_signing_seed, issued_at=claims["iat"] + 1)
    async with lab.system_client() as system:
        await control.push_account(system, jwt, expect=len(lab.nodes))


def log_in(lab, payload=-1, **options):
    account = lab.keys.users[0]
    seed = nkey.create_seed(nkey.NkeyKind.USER)
    claims = jwt_make.user_claims(nkey.public_of_seed(seed), "user", **options)
    claims["nats"]["payload"] = payload
    user = MadeUser(account.key, jwt_make.encode(claims, account.seed, issued_at=int(time.time())), seed)
    return connect([LoginEndpoint(f"{HOST}:{lab.nodes[0].client_port}")], Credentials(made=user), 30)
