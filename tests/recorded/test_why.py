"""`why` on the bundles of real faults and of healthy clusters."""

import json

import pytest

from symphony_doctor.diagnosis.why.settings.declarations import can_refuse_declaration
from symphony_doctor.diagnosis.why.settings.table import kinds_that_cause
from symphony_doctor.formats.nats.known_errors import known_errors
from tests.support.program import call
from tests.support.recordings import recording, recordings

BUCKET = ("--account", "alice", "--bucket", "ext_jobs")
WITHOUT_SETTING = [
    error for error in known_errors() if not (kinds_that_cause(error.example) or can_refuse_declaration(error.example))
]


def why(fault, *words, view="both"):
    done = call("why", *words, "--bundle", recording(fault).bundle(view), "--json")
    assert done.stdout, done.stderr
    return json.loads(done.stdout) | {"status": done.returncode}


@pytest.mark.quick_cases(3)
@pytest.mark.parametrize(
    ("fault", "words", "code"),
    [
        ("missing-jwt", ["10039"], "AC001"),
        ("truncated-jwt", ["jetstream not enabled for account", "--account", "alice"], "AC003"),
        ("account-without-jetstream", ["err_code=10039"], "AC004"),
        ("quorum-lost", ["JetStream system temporarily unavailable"], "QU001"),
        ("quorum-lost", ["failed to create KV jobs: context deadline exceeded"], "QU001"),
        ("quorum-lost", BUCKET, "QU001"),
        ("wizard-showing", ["context deadline exceeded"], "CF006"),
        ("wizard-per-node", ["Split brain"], "ID004"),
        ("cluster-name", ["Cluster not forming"], "RT001"),
        ("duplicate-server-name", ["Node won't rejoin after restart"], "RT004"),
        ("stale-jwt", ["Stale data after failover"], "AC002"),
        ("jetstream-disabled", ["Replication warnings"], "CF002"),
        ("r1-bucket", ["Missing subdirectories"], "JS001"),
        ("replica-diverged", BUCKET, "JS016"),
        ("stalled-mirror", ["--account", "alice"], "JS008"),
    ],
)
def test_the_root_cause_comes_first(fault, words, code):
    answer = why(f"lab/{fault}", *words)
    assert (answer["findings"][0]["code"], answer["status"]) == (code, 1)
    assert answer["failed_link"]
    assert answer["findings"][0]["remedies"]


@pytest.mark.parametrize(
    ("fault", "words"),
    [("missing-jwt", ["10039", "--account", "bob"]), ("config-drift", ["timeout", *BUCKET]), ("r1-bucket", BUCKET)],
)
def test_a_fault_beside_the_way_is_only_counted(fault, words):
    answer = why(f"lab/{fault}", *words)
    assert (answer["findings"], answer["other_problems"], answer["status"]) == ([], 1, 0)


def test_fix_is_offered_only_for_a_link_that_fails():
    bundle = recording("lab/missing-jwt").bundle("both")
    assert "fix --select AC001" in call("why", "10039", "--bundle", bundle).stdout
    # the same finding is only a possible cause if the account is unknown and the error is another
    screen = call("why", "err_code=10058", "--bundle", bundle, "-v").stdout
    assert ("shows the repair of AC001" in " ".join(screen.split()), " fix " in screen) == (True, False)


def test_a_name_that_may_be_on_a_stopped_node_is_not_called_missing():
    answer = why("lab/dead-node", "--account", "alice", "--stream", "ELSEWHERE")
    assert answer["failed_link"] is None
    assert {each["name"]: each["state"] for each in answer["links"]}["stream"] == "not seen"


@pytest.mark.quick_cases(8)
@pytest.mark.parametrize("error", WITHOUT_SETTING, ids=lambda error: error.example)
def test_an_error_alone_fails_no_link(error):
    answer = why("lab/resolver-interval", error.example, *BUCKET)
    assert answer["failed_link"] is None
    assert error.cause in answer["meaning"]


@pytest.mark.quick_cases(5)
@pytest.mark.parametrize("made", recordings("lab"), ids=str)
def test_the_answer_is_one_screen(made):
    done = call("why", "timeout", *BUCKET, "--bundle", made.bundle("both"))
    assert done.returncode in {0, 1, 3}, done.stderr
    assert len(done.stdout.splitlines()) < 24, done.stdout
    assert "Healthy" not in done.stdout


def test_the_error_is_text_without_secrets():
    bundle = recording("lab/r1-bucket").bundle("both")
    for more in ((), ("--json",)):
        done = call("why", "\x1b[2J nats://me:hunter2pass@host", "--bundle", bundle, *more)
        assert "nats://" in done.stdout
        assert "hunter2" not in done.stdout
        assert "\x1b" not in done.stdout
