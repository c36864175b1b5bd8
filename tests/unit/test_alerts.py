"""The alerts of docs/monitoring.md, as they are pasted from the page."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

from tests.support.documented import ROOT

(RULES,) = re.findall(r"(?ms)^```yaml\n(.*?)^```", (ROOT / "docs" / "monitoring.md").read_text())
RUN = "symphony_doctor_run_timestamp_seconds"
FRESH = "0+60x60"
GONE = "0+60x10 stale"
"""Series with one sample a minute."""

PROMTOOL = shutil.which("promtool")
needs_promtool = pytest.mark.skipif(PROMTOOL is None, reason="needs promtool")


def promtool(folder: Path, *arguments: str) -> None:
    (folder / "rules.yml").write_text(RULES)
    done = subprocess.run(
        [str(PROMTOOL), *arguments], cwd=folder, capture_output=True, text=True, timeout=60, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_block_is_a_rule_file_about_metrics_that_exist() -> None:
    (group,) = yaml.safe_load(RULES)["groups"]
    assert group.keys() == {"name", "rules"}
    assert all({"alert", "expr"} <= rule.keys() <= {"alert", "expr", "for", "annotations"} for rule in group["rules"])
    assert f"absent({RUN})" in [rule["expr"] for rule in group["rules"]]
    source = (ROOT / "symphony_doctor" / "output" / "reports" / "prometheus.py").read_text()
    assert all(re.search(rf'gauge\(\s*"{name}"', source) for name in re.findall(r"symphony_doctor_(\w+)", RULES))


@pytest.mark.thorough
@needs_promtool
def test_promtool_accepts_the_block(tmp_path: Path) -> None:
    promtool(tmp_path, "check", "rules", "rules.yml")


@pytest.mark.thorough
@needs_promtool
@pytest.mark.parametrize(
    ("hosts", "firing"),
    [
        ({"node1": FRESH, "node2": FRESH}, []),
        ({}, ["SymphonyDoctorAbsent"]),
        ({"node1": GONE}, ["SymphonyDoctorAbsent", "SymphonyDoctorGone"]),
        ({"node1": FRESH, "node2": GONE}, ["SymphonyDoctorGone"]),
        ({"node1": "0x60"}, ["SymphonyDoctorSilent"]),
        ({"node1": "0+60x30 stale _x4 2160+60x20"}, []),
    ],
    ids=["healthy", "never there", "all gone", "one gone", "old", "short gap"],
)
def test_an_alert_fires_without_fresh_metrics(tmp_path: Path, hosts: dict[str, str], firing: list[str]) -> None:
    series = [{"series": f'{RUN}{{cluster="c",instance="{host}"}}', "values": values} for host, values in hosts.items()]
    expectation = {
        "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
        "eval_time": "35m",
        "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in firing],
    }
    test = {"interval": "1m", "input_series": series, "promql_expr_test": [expectation]}
    (tmp_path / "test.yml").write_text(yaml.safe_dump({"rule_files": ["rules.yml"], "tests": [test]}))
    promtool(tmp_path, "test", "rules", "test.yml")
