"""The page in a real browser: it runs, filters, copies and fits; left out where there is no Chromium."""

from __future__ import annotations

import html
import json
import os
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest

from symphony_doctor.model.command import Command
from symphony_doctor.model.finding import Remedy
from symphony_doctor.model.report import Report
from symphony_doctor.output.reports.html.page import to_html
from tests.unit.reports import builder, page, scenes
from tests.unit.reports.hostile_report import evil

CHROMIUM = shutil.which("chromium") or shutil.which("chromium-browser") or shutil.which("google-chrome")

pytestmark = [pytest.mark.thorough, pytest.mark.skipif(CHROMIUM is None, reason="no Chromium is installed")]

# The page is in a frame of its own, which has the width of a window and the policy of the page.
HARNESS = """<!DOCTYPE html>
<meta charset="utf-8">
<iframe id="frame" width="1200" height="900"></iframe>
<pre id="result"></pre>
<script>
const frame = document.getElementById("frame");
const say = (value) => { document.getElementById("result").textContent = JSON.stringify(value); };
const change = (element, values) => {
  Object.assign(element, values);
  element.dispatchEvent(new Event("input", { bubbles: true }));
};
const seen = (root, path) => Array.from(root.querySelectorAll(path)).filter((each) => each.checkVisibility()).length;
frame.onload = async () => {
  const page = frame.contentDocument;
  try { say(await (STEPS)(page, frame.contentWindow)); } catch (error) { say({ error: String(error) }); }
};
frame.srcdoc = PAGE;
</script>
"""


def steps(directory: Path, report: Report, script: str) -> Any:
    """Run the body of a function of ``page`` and ``view`` in the page, and return what it returns."""
    document = json.dumps(to_html(report)).replace("<", "\\u003c")
    harness = HARNESS.replace("STEPS", f"async (page, view) => {{{script}}}")
    file = directory / "harness.html"
    file.write_text(harness.replace("PAGE", document), encoding="utf-8")
    assert CHROMIUM is not None
    done = subprocess.run(
        [CHROMIUM, "--headless", "--disable-gpu", "--no-first-run", f"--user-data-dir={directory / 'profile'}",
         *(["--no-sandbox"] if os.geteuid() == 0 else []), "--virtual-time-budget=20000", "--dump-dom", file.as_uri()],
        capture_output=True, text=True, timeout=120, check=True,
    )  # fmt: skip
    found = re.search(r'<pre id="result">(.*?)</pre>', done.stdout, re.DOTALL)
    assert found is not None, done.stdout[-2000:]
    said = json.loads(html.unescape(found[1]))
    assert not (isinstance(said, dict) and "error" in said), said
    return said


def large() -> Report:
    """Give 3,000 streams on three nodes, each of which lacks something, and as many findings."""
    names = [f"bucket{number:04}" for number in range(3000)]
    streams = tuple(page.placement(f"KV_{name}") for name in names)
    return page.with_overview(builder.report(*scenes.one_replica(*names)), page.overview(*streams))


def test_the_style_and_the_script_are_let_in_by_the_policy(tmp_path: Path) -> None:
    said = steps(tmp_path, page.with_overview(builder.report(*builder.wizard())), """
        return {
          filters: seen(page, "#filters"), copies: seen(page, "button.copy"),
          border: view.getComputedStyle(page.querySelector(".card")).borderLeftWidth,
        };
    """)  # fmt: skip

    assert said == {"filters": 1, "copies": 1, "border": "4px"}


def test_findings_are_filtered_by_severity_node_and_check(tmp_path: Path) -> None:
    findings = (*builder.wizard(), builder.account_missing(), *scenes.one_replica("a", "b", "c"), scenes.note())
    said = steps(tmp_path, builder.report(*findings), """
        const form = page.getElementById("filters");
        const counts = [];
        const count = () => counts.push([seen(page, ".card"), page.getElementById("shown").value]);
        count();
        for (const box of form.elements.severity) if (box.value !== "warning") change(box, { checked: false });
        count();
        for (const box of form.elements.severity) change(box, { checked: true });
        change(form.elements.node, { value: [...form.elements.node.options].find((o) => o.text === "node1").value });
        count();
        change(form.elements.rule, { value: "AC001" });
        count();
        const nothing = seen(page, "#none-left");
        form.reset();
        await new Promise((done) => setTimeout(done, 50));
        count();
        return { counts, nothing };
    """)  # fmt: skip

    assert said == {
        "counts": [
            [4, "12 of 12 findings"],
            [1, "1 of 12 findings"],
            [1, "3 of 12 findings"],
            [0, "0 of 12 findings"],
            [4, "12 of 12 findings"],
        ],
        "nothing": 1,
    }


def test_a_link_shows_a_card_that_the_filter_hides(tmp_path: Path) -> None:
    visible = steps(tmp_path, builder.report(*builder.wizard(), builder.account_missing()), """
        change(page.getElementById("filters").elements.rule, { value: "ID004" });
        const before = seen(page, "#problem-2");
        page.addEventListener("click", (event) => event.preventDefault());
        page.querySelector(".other-causes a").click();
        return [before, seen(page, "#problem-2")];
    """)  # fmt: skip

    assert visible == [0, 1]


def test_a_button_copies_the_command_as_it_is(tmp_path: Path) -> None:
    said = steps(tmp_path, builder.report(*builder.wizard()), """
        const copied = [];
        Object.defineProperty(view.navigator, "clipboard", { value: { writeText: async (text) => copied.push(text) } });
        const buttons = page.querySelectorAll("button.copy");
        buttons[0].click();
        await new Promise((done) => setTimeout(done, 50));
        return { copied, label: buttons[0].textContent, said: page.getElementById("announcement").textContent };
    """)  # fmt: skip

    commands = builder.wizard()[0].finding.remedies[0].lines
    assert said == {"copied": [" &&\n".join(commands)], "label": "Copied", "said": "Copied"}


@pytest.mark.parametrize("width", [390, 1280])
@pytest.mark.parametrize("node", [None, "node2"])
def test_long_steps_are_shown_and_copied_whole(tmp_path: Path, width: int, node: str | None) -> None:
    commands = tuple(Command(("ls", "/storage" * 30 + str(number)), node=node) for number in range(20))
    remedy = Remedy("List the stores", commands)
    report = builder.report(builder.found("XX001", "x", "X", remedies=(remedy,)))
    result = steps(tmp_path, report, f"view.frameElement.width = {width};" + """
        const copied = [];
        Object.defineProperty(view.navigator, "clipboard", { value: { writeText: async (text) => copied.push(text) } });
        page.querySelector(".copy").click();
        const button = page.querySelector(".copy").getBoundingClientRect();
        const code = page.querySelector(".command code").getBoundingClientRect();
        const overflows = (box) => box.scrollWidth > box.clientWidth || box.scrollHeight > box.clientHeight;
        return {
          copied,
          covered: button.left < code.right && button.bottom > code.top,
          overflows: Array.from(page.querySelectorAll(".repair *")).some(overflows),
        };
    """)  # fmt: skip

    (block,) = remedy.blocks
    assert result == {"copied": ["\n".join(block.lines)], "covered": False, "overflows": False}


def test_three_thousand_streams_can_be_searched(tmp_path: Path) -> None:
    said = steps(tmp_path, large(), """
        const form = page.getElementById("stream-filter");
        const rows = () => page.querySelectorAll("#streams-rows > tr:not([hidden])").length;
        const shown = () => [page.getElementById("streams-shown").value, rows()];
        change(form.elements.text, { value: "BUCKET0042" });
        const one = shown();
        change(form.elements.text, { value: "" });
        change(form.elements.faulty, { checked: true });
        return { one, all: shown() };
    """)  # fmt: skip

    assert said == {"one": ["1 of 3000 streams", 1], "all": ["3000 of 3000 streams", 3000]}


@pytest.mark.parametrize("report", [page.with_overview(builder.report(*builder.wizard())), evil()])
def test_the_page_is_no_wider_than_its_window(tmp_path: Path, report: Report) -> None:
    said = steps(tmp_path, report, """
        return [400, 768, 1280].map((width) => {
          view.frameElement.width = width;
          return [view.innerWidth, page.documentElement.scrollWidth];
        });
    """)  # fmt: skip

    assert [window for window, _ in said] == [400, 768, 1280]
    assert all(width <= window for window, width in said)


def test_markup_in_any_value_runs_nowhere(tmp_path: Path) -> None:
    said = steps(tmp_path, evil(), """
        for (const button of page.querySelectorAll("button.copy")) button.click();
        for (const details of page.querySelectorAll("details")) details.open = true;
        return { scripts: page.scripts.length, images: page.images.length, title: page.title.includes("<script>") };
    """)  # fmt: skip

    assert said == {"scripts": 1, "images": 0, "title": True}


def test_everything_that_can_be_operated_is_reached_by_the_keyboard(tmp_path: Path) -> None:
    said = steps(tmp_path, page.with_overview(builder.report(*builder.wizard())), """
        const controls = page.querySelectorAll("a, button, select, input, summary, [tabindex]");
        return Array.from(controls).filter((each) => each.checkVisibility() && each.tabIndex < 0).length;
    """)  # fmt: skip

    assert said == 0
