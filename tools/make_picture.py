"""Draws docs/pictures/diagnosis.svg: the first screen of an operator, on three hosts with a real fault.

Run as root: .venv/bin/python -m tools.make_picture
"""

from __future__ import annotations

import asyncio
import os
import re
import subprocess
import tempfile
from io import StringIO
from pathlib import Path

from rich.console import Console
from rich.text import Text

from tests.hosts.lab import lab_of_hosts
from tests.hosts.operators import user_with_sudo

COMMAND = "symphony-doctor run --sudo"
WIDTH = 80
PICTURE = Path(__file__).parents[1] / "docs" / "pictures" / "diagnosis.svg"


def main() -> None:
    """Start a cluster, break it, diagnose it on a terminal, and save the screen."""
    with tempfile.TemporaryDirectory(prefix="symphony-") as folder, lab_of_hosts(Path(folder)) as lab:
        asyncio.run(lab.break_("r1-bucket"))
        line = f"stty rows 24 cols {WIDTH}; {COMMAND} 2>/dev/null"
        terminal = ("env", "-u", "NO_COLOR", "TERM=xterm", "script", "--quiet", "--command", line, "/dev/null")
        # the keyboard stays open, because the terminal would echo its end
        keyboard, _ = os.pipe()
        screen = subprocess.check_output(user_with_sudo(lab).command(*terminal), stdin=keyboard)
    console = Console(record=True, width=WIDTH, file=StringIO())
    console.print(Text.from_ansi(screen.decode().replace("\r", "").strip()))
    picture = console.export_svg(title=COMMAND)
    # the reader's own fonts do: a picture fetches nothing
    picture = re.sub(r"@font-face \{.*?\}\s*", "", picture, flags=re.DOTALL)
    PICTURE.write_text(picture, encoding="utf-8")


if __name__ == "__main__":
    main()
