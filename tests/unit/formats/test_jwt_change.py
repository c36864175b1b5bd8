"""Which JWT a change starts from, who signs it, and what it keeps."""

from __future__ import annotations

import pytest

from symphony_doctor.formats.nats import jwt_make, nkey
from symphony_doctor.formats.nats.jwt import Jwt, decode
from symphony_doctor.formats.nats.jwt_change import (
    JwtChangeError,
    claims_of,
    newest,
    operator_seed,
    reissued,
    trusted_jwts,
    with_lasting_key,
)

SEEDS = {nkey.public_of_seed(seed): seed for seed in (nkey.create_seed(nkey.NkeyKind.OPERATOR) for _ in range(3))}
OWN, SIGNING, FOREIGN = SEEDS
ACCOUNT, OTHER = (nkey.public_of_seed(nkey.create_seed(nkey.NkeyKind.ACCOUNT)) for _ in range(2))


def jwt(at: int, signer: str = OWN, account: str = ACCOUNT, expires: int | None = None, **more: object) -> Jwt:
    claims = jwt_make.account_claims(account, "alice", expires_at=expires)
    claims["nats"] |= more
    return decode(jwt_make.encode(claims, SEEDS[signer], issued_at=at))


def test_only_jwts_of_the_account_and_the_operator_count() -> None:
    good = jwt(10)
    forged = f"{jwt(40).text.rpartition('.')[0]}.{jwt(41).text.rpartition('.')[2]}"
    files = [f'resolver_preload {{ A: "{good.text}" }}', jwt(20, FOREIGN).text, jwt(30, account=OTHER).text, forged, ""]
    assert list(trusted_jwts((each.encode() for each in files), ACCOUNT, {OWN})) == [good]


def test_an_expired_jwt_is_not_replaced_by_an_older_one() -> None:
    locked = jwt(20, expires=21)
    assert newest([jwt(10), locked, jwt(15)]) == locked


def test_of_the_same_second_only_further_revocations_decide() -> None:
    revoked = jwt(10, revocations={"U1": 5})
    assert newest([jwt(10), revoked, jwt(10, SIGNING)]) == revoked
    for other in (jwt(10, revocations={"U2": 5}), jwt(10, description="other")):
        with pytest.raises(JwtChangeError, match="same second"):
            newest([revoked, other])


def test_the_issuer_signs_again_else_another_trusted_key() -> None:
    assert operator_seed(jwt(10, SIGNING), SEEDS, {OWN, SIGNING}) == SEEDS[SIGNING]
    assert operator_seed(jwt(10), {key: SEEDS[key] for key in (FOREIGN, SIGNING)}, {OWN, SIGNING}) == SEEDS[SIGNING]
    with pytest.raises(JwtChangeError, match="no readable seed"):
        operator_seed(jwt(10), {FOREIGN: SEEDS[FOREIGN]}, {OWN, SIGNING})


def test_a_successor_does_not_overtake_a_jwt_that_was_not_seen() -> None:
    seen = jwt(10)
    unseen = jwt(1000)
    successor = reissued(seen, jwt_make.account_claims(ACCOUNT, "alice"), SEEDS[OWN])
    assert (newest([seen, successor]), newest([successor, unseen])) == (successor, unseen)


def test_a_lasting_key_counts_only_while_it_is_listed_and_any_operator_key_removes_it() -> None:
    plain = jwt(10, tags=["team"], signing_keys=[OTHER])
    keyed = with_lasting_key(plain, SEEDS[OWN], "0123456789abcdef")
    tags = claims_of(keyed)["nats"]["tags"]
    assert jwt(20, tags=tags[::-1], signing_keys=[*keyed.signing_keys]).key_salt == "0123456789abcdef"
    assert jwt(20, tags=tags, signing_keys=[OTHER]).key_salt == ""
    assert claims_of(with_lasting_key(keyed, SEEDS[SIGNING], ""))["nats"] == claims_of(plain)["nats"]
