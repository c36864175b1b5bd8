"""Repeats the cases of `why` with each response dropped in turn. The answer may only get weaker."""

import pytest

from tests.integration.commands import test_why
from tests.integration.commands.test_why import lab  # noqa: F401 - a fixture
from tests.support.servers import NEWEST
from tests.support.tenants import Tenant

pytestmark = pytest.mark.cluster

CASES = [name for name, test in vars(test_why).items() if getattr(test, "has_tenant", False)]


@pytest.fixture(scope="module")
def version():
    return NEWEST


@pytest.mark.parametrize("name", CASES)
def test_a_dropped_response_only_weakens_the_answer(name, lab, monkeypatch):  # noqa: F811
    monkeypatch.setattr(Tenant, "drops_responses", True)
    getattr(test_why, name)(lab)
