"""`why` is right about generated draws of each kind. A draw that it once got wrong has a row here."""

import asyncio

import pytest

from tests.support.servers import NEWEST
from tests.support.why_cases import lab_of

from . import judge
from .asking import DOCTOR
from .baselines import WORKLOADS, baseline
from .trial import run_healthy, try_draw

pytestmark = pytest.mark.cluster

DRAWS = [
    ("put", "user.nbf", "@time+3600"),
    ("get", "user.proxy_required", True),
    ("call", "user.times_location", "Nowhere/Town"),
    ("put", "user.issuer_account", "@stranger"),
    ("object", "account.limits.payload", None),
    ("call", "account.signing_keys.template.subs", 0),
    ("get", "account.default_permissions.resp.max", 1),
    ("publish", "account.authorization.auth_users", ["@stranger-user"]),
    ("call", "import.imports", None),
    ("mirror", "import.local_subject", "other.API.CONSUMER.>"),
    ("call-many", "export.response_type", None),
    ("call", "export.type", "stream"),
    ("publish", "mapping.weight", 1),
    ("watch", "stream.max_age", 200_000_000),
    ("watch", "stream.consumer_limits.max_ack_pending", 1),
    ("pull", "stream.max_msgs_per_subject", 2),
    ("mirror", "stream.max_msg_size", 64),
    ("declare", "stream.consumer_limits.inactive_threshold", 3600 * 10**9),
    ("pull", "consumer.headers_only", True),
    ("pull", "consumer.max_ack_pending", 1),
    ("put", "server.max_subscription_tokens", 1),
    ("watch", "request.watch.idle_heartbeat", None),
    ("declare", "request.declaration.republish.dest", "$JS.*"),
    ("publish", "request.headers.Nats-Schedule-Next", "changed"),
]


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    with lab_of(NEWEST, tmp_path_factory.mktemp("answers")) as made:
        yield made


@pytest.mark.parametrize("has_credentials", [True, False])
@pytest.mark.parametrize(("workload", "field", "value"), DRAWS, ids=[field for _, field, _ in DRAWS])
def test_the_field_and_its_owner_are_named(lab, workload, field, value, has_credentials):
    trial = asyncio.run(try_draw(lab, workload, field, value, has_credentials=has_credentials))
    assert judge.RIGHT in trial.verdicts, trial.answers[-1].screen
    assert trial.verdicts.isdisjoint(judge.DEFECTS), trial.answers[-1].screen


@pytest.mark.parametrize("workload", WORKLOADS)
def test_a_healthy_workload_has_no_cause_and_is_not_disturbed(lab, workload):
    trial = asyncio.run(run_healthy(lab, baseline(workload, 1), DOCTOR, has_credentials=True))
    assert trial.verdicts == set(), [answer.screen for answer in trial.answers]
