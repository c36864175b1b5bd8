"""Repeats the cases of `why` with each response dropped in turn. The answer may only get weaker."""

import pytest

from tests.integration.commands import test_why, test_why_stored
from tests.integration.commands.test_why import lab  # noqa: F401 - a fixture
from tests.support.servers import NEWEST
from tests.support.tenants import Tenant

pytestmark = pytest.mark.cluster

CASES = {
    name: test
    for name, test in (vars(test_why) | vars(test_why_stored)).items()
    if getattr(test, "has_tenant", False) and "purge_deletes" not in name
}


@pytest.fixture(scope="module")
def version():
    return NEWEST


@pytest.mark.parametrize("name", CASES)
def test_a_dropped_response_only_weakens_the_answer(name, lab, monkeypatch):  # noqa: F811
    monkeypatch.setattr(Tenant, "drops_responses", True)
    CASES[name](lab)
