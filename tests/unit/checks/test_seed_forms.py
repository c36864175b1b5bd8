"""Symphony does not document how symphony.config keeps its seeds. A form that the doctor cannot read is no fault."""

import hashlib
import json
import re

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Running, Seen, Severity
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.formats import symphony_config
from symphony_doctor.model.access import Means, UsedAccess
from symphony_doctor.model.evidence import NOT_ASKED
from symphony_doctor.model.instance import Instance
from symphony_doctor.output.reports._coverage import access_text
from symphony_doctor.testing import NOW, changed, healthy, judge

from .trees import Tree

SEED = re.compile(r'"(S[OA][A-Z2-7]{56})"')


def rewrite_seeds(tree, form, names=None):
    for name in names or tree.names:
        tree.edit(name, "symphony.config", lambda text: SEED.sub(lambda seed: json.dumps(form(seed[1])), text))


def running(tree, *, is_edited, names=None):
    """Return the nodes as running since before their symphony.config was written, or since after that."""
    cluster = tree.cluster(names)
    for name in names or tree.names:
        file = cluster.node(name).symphony_config
        started_at = NOW - (3600 if is_edited else 60)
        cluster = changed(
            cluster,
            name,
            symphony_config=replace(file, value=replace(file.value, written_at=NOW - 600)),
            instance=Seen(Instance("symphony", is_running=True, started_at=started_at), "host"),
            running=Seen(Running(up=True, how="it greets"), "INFO"),
        )
    return cluster


@pytest.mark.parametrize(("is_edited", "severity"), [(False, Severity.INFO), (True, None)])
def test_seeds_that_each_node_has_encrypted_for_itself(tmp_path, is_edited, severity):
    tree = Tree(tmp_path)
    # the fingerprints of a `Tree` differ only by the length of a value
    for length, name in enumerate(tree.names, 40):
        rewrite_seeds(tree, lambda seed, length=length: hashlib.sha256(seed.encode()).hexdigest()[:length], [name])
    findings = judge("CF008", running(tree, is_edited=is_edited)).findings
    assert {finding.severity for finding in findings} == {severity}


def test_the_fingerprints_of_a_list_of_bytes_do_not_show_which_are_equal():
    parsed = symphony_config.parse(b'{"seed": [83, 65, 65, 83]}', "symphony.config", lambda text: f"<{text}>")
    assert len({setting.display for setting in parsed.settings}) == 4


@pytest.mark.parametrize("has_seeds", [True, False])
def test_the_report_says_why_the_doctor_has_no_login(has_seeds):
    cluster = replace(healthy(), access=(UsedAccess(Means.META_LOG),), probe=NOT_ASKED)
    for node in () if has_seeds else cluster.nodes:
        config = replace(node.symphony_config.value, seeds=())
        cluster = changed(cluster, node.name, symphony_config=replace(node.symphony_config, value=config))
    assert ("no account seed that the doctor can use" in access_text(diagnose((), cluster))) is not has_seeds
