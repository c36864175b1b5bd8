"""Symphony does not document how symphony.config keeps its seeds. A form that the doctor cannot read is no fault."""

import base64
import hashlib
import json
import re

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Running, Seen, Severity
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.formats import symphony_config
from symphony_doctor.formats.nats import nkey
from symphony_doctor.model.access import Means, UsedAccess
from symphony_doctor.model.instance import Instance
from symphony_doctor.output.reports._coverage import access_text
from symphony_doctor.safety.dropped_settings import dropped_settings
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


FORMS = {
    "encrypted": lambda seed: {"data": base64.b64encode(hashlib.sha512(seed.encode()).digest()).decode()},
    "base64": lambda seed: base64.b64encode(seed.encode()).decode(),
    "hexadecimal": lambda seed: seed.encode().hex(),
    "decorated": lambda seed: f"-----BEGIN NKEY SEED-----\n{seed}\n------END NKEY SEED------\n",
    "in a file": lambda seed: f"/etc/symphony/{seed[1]}.nk",
    "in the environment": lambda _: "${SYMPHONY_SEED}",
    "absent": lambda _: None,
}


@pytest.mark.parametrize("names", [None, ["node1"]], ids=["all nodes", "one node"])
@pytest.mark.parametrize("form", FORMS)
def test_a_file_that_is_deployed_again_has_lost_no_seed(tmp_path, form, names):
    tree = Tree(tmp_path)
    rewrite_seeds(tree, FORMS[form])
    cluster = running(tree, is_edited=True, names=names)
    assert dropped_settings(cluster, cluster.node("node1")) == ()


@pytest.mark.parametrize("is_edited", [False, True])
@pytest.mark.parametrize(("kept", "owner"), [("SO", "the Symphony account"), ("SA", "the operator")])
def test_only_an_edit_makes_a_seed_lost_beside_readable_ones(tmp_path, kept, owner, is_edited):
    """The specification lists both kinds. A Symphony that has started without one does not need it."""
    tree = Tree(tmp_path)
    rewrite_seeds(tree, lambda seed: seed if seed.startswith(kept) else "")
    cluster = running(tree, is_edited=is_edited)
    lost = [setting.key for setting in dropped_settings(cluster, cluster.node("node1"))]
    assert lost == ([f"seed of {owner}"] if is_edited else [])


def foreign(seed):
    return nkey.create_seed(nkey.NkeyKind.OPERATOR if seed.startswith("SO") else nkey.NkeyKind.ACCOUNT)


@pytest.mark.parametrize("damage", [foreign, lambda seed: seed[:-3], lambda seed: seed[:30] + "1" + seed[31:]])
def test_a_damaged_or_foreign_seed_is_found_without_a_peer(tmp_path, damage):
    tree = Tree(tmp_path)
    rewrite_seeds(tree, damage)
    titles = [finding.title for finding in judge("CF019", running(tree, is_edited=True, names=["node1"])).findings]
    assert [title.partition("has no valid ")[2] for title in titles] == [
        "seed of the operator",
        "seed of the Symphony account",
    ]


def test_a_seed_that_the_peers_have_is_lost(tmp_path):
    tree = Tree(tmp_path)
    rewrite_seeds(tree, FORMS["absent"], ["node2"])
    assert {finding.nodes for finding in judge("CF019", running(tree, is_edited=True)).findings} == {("node2",)}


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
    cluster = healthy()
    for node in () if has_seeds else cluster.nodes:
        config = replace(node.symphony_config.value, seeds=())
        cluster = changed(cluster, node.name, symphony_config=replace(node.symphony_config, value=config))
    cluster = replace(cluster, access=(UsedAccess(Means.META_LOG),))
    assert ("no account seed that the doctor can use" in access_text(diagnose((), cluster))) is not has_seeds
