"""The tables of limits in the manual have the values of the code."""

from __future__ import annotations

import re
from importlib import import_module
from pathlib import Path

from symphony_doctor.formats.logs import journald
from symphony_doctor.sources.logs.limits import log_limits
from symphony_doctor.sources.request import Request

DOCS = Path(__file__).parents[2] / "docs"
PAGE = (DOCS / "limits.md").read_text()
UNITS = {"": 1, "KiB": 2**10, "MiB": 2**20, "GiB": 2**30}
CONSTANTS = {
    "`nats.config`, each of its includes, `symphony.config`: size": "sources.node.directory.CONFIG_LIMIT",
    "`nats.config`: levels of nesting": "formats.nats.config.lexer.MAX_LEVELS",
    "`nats.config`: includes": "formats.nats.config.reader.MAX_INCLUDES",
    "`symphony.config`: levels of nesting": "formats.json_places.MAX_DEPTH",
    "`symphony.config`: values": "formats.json_places.MAX_VALUES",
    "JWT file: size": "sources.node.accounts.SMALL_LIMIT formats.nats.jwt.MAX_SIZE",
    "`meta.inf` of a stream: size": "sources.node.store.META_LIMIT",
    "Directory of a node: entries": "sources.files.file_system.MAX_ENTRIES",
    "Credentials, nkey, certificate or key: size": "sources.nats.credentials._LIMIT sources.node.certificates._LIMIT",
    "Context of the `nats` command line: size": "sources.nats.context._LIMIT",
    "Inventory: size": "sources.files.reading._OPTION_FILE_LIMIT",
    "Inventory: dots in a line": "formats.inventory._MAX_DOTS",
    "Report for `--baseline` or `compare`: size": "cli.baseline._LIMIT",
    "Compose file or `.env`: size": "sources.discovery.compose._LIMIT",
    "Load balancer: size of one file": "sources.load_balancer.FILE_LIMIT",
    "nginx: size of all includes": "sources.load_balancer.TOTAL_LIMIT",
    "nginx: files of one include": "sources.load_balancer.MAX_FILES",
    "nginx: directives": "formats.proxies.nginx_tree.MAX_DIRECTIVES",
    "nginx and Caddy: levels of nesting": "formats.proxies.nginx_tree.DEPTH formats.proxies.caddy_tree._DEPTH",
    "Caddy: lines with all snippets": "formats.proxies.caddy_tree._MAX_LINES",
    "Log: the end that is read, with rotated files": "sources.logs.files.BUDGET",
    "Log: rotated files": "sources.logs.files._MAX_FILES",
    "Log: size of a compressed file when unpacked": "sources.logs.parts.UNPACKED_LIMIT",
    "Log: the part of a line that is read": "formats.logs.lines.MAX_LINE",
    "Bundle: size of one file when unpacked": "sources.archive.FILE_LIMIT",
    "Bundle: size when unpacked": "sources.archive.TOTAL_LIMIT",
    "Bundle: files": "sources.archive._MAX_FILES",
}


def constant(name: str) -> object:
    module, _, attribute = name.rpartition(".")
    return getattr(import_module(f"symphony_doctor.{module}"), attribute)


def test_each_row_has_the_value_of_its_constants() -> None:
    rows = re.findall(r"^\| (.+) \| ([\d,]+) ?(\w*) \|$", PAGE.partition("## Sizes of input")[2], re.MULTILINE)

    documented = {title: {int(number.replace(",", "")) * UNITS[unit]} for title, number, unit in rows}

    assert documented == {title: set(map(constant, names.split())) for title, names in CONSTANTS.items()}


def test_the_limits_of_a_bundle_by_its_own_size() -> None:
    documented = [(int(size) * UNITS["MiB"], int(times)) for size, times in re.findall(r"(\d+) MiB plus (\d+)", PAGE)]

    assert documented == [constant("sources.archive._TOTAL"), constant("sources.archive._FILE")]


def numbers_in_row(page: str, title: str) -> list[int]:
    """Return the numbers in the table row that begins with a title. Sizes are in bytes."""
    (row,) = (line for line in page.splitlines() if line.startswith(f"| {title}"))
    return [int(number.replace(",", "")) * UNITS[unit] for number, unit in re.findall(r"(\d[\d,]*) ?(MiB|)", row)]


def test_the_timeouts_of_reads() -> None:
    seconds = Request().seconds
    for title in ("the configuration of a node", "its store and account JWTs", "the monitoring requests"):
        assert numbers_in_row(PAGE, title) == [seconds, constant("sources.deadline.LONGEST_READ")]
    limits = log_limits(seconds, None, extends_timeout=True)
    assert numbers_in_row(PAGE, "its log") == [limits.silent, seconds + limits.output]


def test_how_much_of_each_log_is_read() -> None:
    page = (DOCS / "timeline.md").read_text()
    long = journald.LONG
    recent = journald.RECENT
    expected = {
        "files on another host": [constant("sources.logs.files._MAX_REMOTE_HISTORY_BYTES")],
        "journald": [journald.DAYS, long.most_entries, long.most_bytes, recent.most_entries, recent.most_bytes],
        "a container's output": [constant("sources.logs.containers._MAX_LINES")] * 2,
        "events of one kind": [
            constant("formats.logs.digest._MAX_LONG_HISTORY_ENTRIES"),
            constant("formats.logs.history.MAX_ENTRIES"),
        ],
    }
    assert {title: numbers_in_row(page, title) for title in expected} == expected
