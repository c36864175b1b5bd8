"""The example files in the pages of the manual."""

import re
import subprocess
import sys

from tests.support.tools import ROOT


def example_file(page, name):
    """Return the code block that a page marks with a file name."""
    text = (ROOT / "docs" / page).read_text()
    block = re.search(rf"<!-- file: {re.escape(name)} -->\n```\w+\n(.*?)```\n", text, re.DOTALL)
    assert block is not None
    return block[1]


def install_example(page, names, folder):
    """Install some files of a page as a package, and return the directory for PYTHONPATH."""
    source = folder / "acme"
    target = folder / "site"
    source.mkdir()
    for name in names:
        (source / name).write_text(example_file(page, name))
    subprocess.run(
        [sys.executable, "-m", "pip", "install", "--quiet", "--no-index", "--no-deps", "--no-build-isolation",
         "--disable-pip-version-check", "--target", target, source],
        check=True, timeout=120,
    )  # fmt: skip
    return target
