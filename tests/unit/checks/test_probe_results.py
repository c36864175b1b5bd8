"""The checks of `probe` on results that are given. tests/integration/commands/test_probe*.py makes the faults."""

from __future__ import annotations

import pytest
from symphony_doctor.checks.probe import oidc, probe

from symphony_doctor.api import Missing, OidcProvider, ProbeClient, ProbeResults, ProbeStep, Reason, Seen, Severity
from symphony_doctor.diagnosis.engine.run import CheckOutcome, run
from symphony_doctor.model.check import Check
from symphony_doctor.testing import healthy, replace

CHECKS = {each.code: each for module in (oidc, probe) for each in vars(module).values() if isinstance(each, Check)}
ISSUER = "https://login.test/realm"
PROVIDER = OidcProvider(ISSUER, f"{ISSUER}/document", "symphony.config:3", ("node1",), ProbeStep(0.1))


def outcome(code: str, results: ProbeResults) -> CheckOutcome:
    return run([CHECKS[code]], replace(healthy(), probe=Seen(results, "probe")))[0]


@pytest.mark.parametrize(
    ("document", "severities"),
    [
        ({}, []),
        ({"reported_issuer": f"{ISSUER}/"}, [Severity.WARNING]),
        ({"reported_issuer": "https://other.test"}, [Severity.ERROR]),
        ({"challenge_methods": ("plain",)}, [Severity.ERROR]),
        ({"signing_algorithms": ("ES256", "RS256")}, []),
        ({"scopes": ("openid",)}, [Severity.WARNING]),
    ],
)
def test_only_what_keeps_every_user_out_is_an_error(document: dict, severities: list[Severity]) -> None:
    provider = replace(PROVIDER, **{"reported_issuer": ISSUER, **document})
    found = outcome("PR005", ProbeResults(providers=Seen((provider,), ISSUER))).findings
    assert [each.severity or CHECKS["PR005"].severity for each in found] == severities


@pytest.mark.parametrize(("is_fault", "status"), [(True, "failed"), (False, "skipped")])
def test_a_login_that_fails_only_from_here_is_not_a_finding(*, is_fault: bool, status: str) -> None:
    login = ProbeStep(failure=Missing.of(Reason.NO_RESPONSE, "node1:4222"), is_fault=is_fault)
    assert outcome("PR001", ProbeResults(clients=(ProbeClient("node1", login=login),))).result.status == status
