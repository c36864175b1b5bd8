"""The picture and the two commands of the README are those of a real first run on a node."""

from __future__ import annotations

import asyncio
import html
import re

import pytest

from tests.support.documented import ROOT
from tests.support.how_to import Documented

from .lab import lab_of_hosts
from .operators import root, user_with_sudo

pytestmark = pytest.mark.cluster

YES = {r"\[y/N\]": "y"}
NO = {r"\[y/N\]": "n"}


def comparable(text):
    """Remove spaces, and the digits of times, versions and nodes."""
    return re.sub(r"[\s\d]", "", text)


def holders(lab):
    return [node.name for node in lab.nodes if any(node.directory.glob("storage/jetstream/*/streams/KV_ext_legacy"))]


def test_the_first_run_leads_to_the_repair(tmp_path, documented: Documented):
    picture = (ROOT / "docs/pictures/diagnosis.svg").read_text()
    diagnosis, *spans = map(html.unescape, re.findall(r"<text [^>]*>([^<]*)", picture))
    repair = documented.take("fix")
    with lab_of_hosts(tmp_path) as lab, lab.following():
        asyncio.run(lab.break_("r1-bucket"))
        operator = user_with_sudo(lab)
        screen = operator.type(" ".join(diagnosis.split()), answers={}).out
        assert comparable("".join(spans)) in comparable(screen), screen
        assert screen.rstrip().endswith(repair)

        declined = operator.type(repair, answers=NO)
        assert (declined.status, len(holders(lab))) == (1, 1), declined.out

        done = operator.type(repair, answers=YES)
        assert (done.status, len(holders(lab))) == (0, 3), done.out
        prose = [line for line in (declined.out + done.out).splitlines() if "symphony-doctor " not in line]
        assert max(map(len, prose)) <= 80


def test_the_offer_of_the_first_screen_is_no_dead_end_without_a_fault_or_without_ssh(tmp_path):
    with lab_of_hosts(tmp_path) as lab, lab.following():
        operator = root(lab)
        healthy = operator.type("symphony-doctor fix --ssh", answers=NO)
        assert (healthy.status, "✓ Identity" in healthy.out, "[y/N]" in healthy.out) == (0, True, False), healthy.out

        asyncio.run(lab.break_("r1-bucket"))
        for machine in lab.machines.values():
            machine.sh("systemctl stop remote")
        refused = operator.type("symphony-doctor fix --ssh", answers=YES)
        assert refused.out.endswith("without SSH, run:\n  symphony-doctor fix\n"), refused.out
        done = operator.type("symphony-doctor fix", answers=YES)
        assert len(holders(lab)) == 3, done.out
