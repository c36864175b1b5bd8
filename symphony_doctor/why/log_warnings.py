"""The recent warnings and errors of the servers that name the stream, the account or a client of a request."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Final

from symphony_doctor.formats.logs.complaints import LEVEL_FRAGMENTS, concern_of, read_complaint
from symphony_doctor.formats.logs.wrappers import unwrap
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.log import Log
from symphony_doctor.model.lookup import items_of
from symphony_doctor.sources.files.file_system import LOCAL, LogFiles
from symphony_doctor.sources.logs.parts import TAIL, tail_of
from symphony_doctor.sources.nats.connection import OWN_NAME
from symphony_doctor.why.context import RECENT_SECONDS, Note, RequestContext

_LEVEL: Final = lazy_pattern("|".join(LEVEL_FRAGMENTS))
_MAX_KEPT_LINES: Final = 300
_MAX_SHOWN_LINES: Final = 5
_LONGEST_LINE: Final = 600


def read_warnings(
    cluster: Cluster, log_files: Mapping[Log, LogFiles], mask: Callable[[str], str]
) -> dict[str, list[str]]:
    """Return the last warnings and errors of each node, each with the connection that it names, and masked.

    ``log_files`` has the file access through which the diagnosis read each log. Lines about the doctor are omitted.
    """
    warnings: dict[str, list[str]] = {}
    since = cluster.observed_at - RECENT_SECONDS
    for node in cluster.nodes:
        for log in items_of(node.log):
            text = tail_of(Path(log.path), since, log_files.get(log, LOCAL), limit=TAIL) or ""
            lines = list(filter(_LEVEL.search, text.split("\n")))
            complaints = filter(None, (read_complaint(unwrap(line)) for line in lines[-_MAX_KEPT_LINES:]))
            for connection, message in complaints:
                if OWN_NAME not in connection:
                    warnings.setdefault(node.name, []).append(mask(connection + message)[:_LONGEST_LINE])
    return warnings


def warning_notes(context: RequestContext) -> Iterator[Note]:
    """Yield the last line of each kind that is about the request, the newest first and routine ones last."""
    if not context.live.warnings:
        return
    client_names = context.client_names()
    latest: dict[str, tuple[bool, Note]] = {}
    for node, lines in context.live.warnings.items():
        for line in reversed(lines):
            _, message = read_complaint(f"[WRN] {line}") or ("", line)
            concern = concern_of(message)
            if concern.pattern not in latest and _is_about_request(context, line, client_names):
                text = message.replace(context.complaint.account, context.account_name())
                latest[concern.pattern] = concern.is_routine, Note(f"warning: {text}", node, is_quotation=True)
    ranked = sorted(latest.values(), key=lambda routine_and_note: routine_and_note[0])
    yield from (note for _, note in ranked[:_MAX_SHOWN_LINES])


def _is_about_request(context: RequestContext, line: str, client_names: set[str]) -> bool:
    """Tell whether a line names the request's stream, account or client, and no other account or stream."""
    complaint = context.complaint
    concern = concern_of(line)
    accounts = {complaint.account, context.account_name(), *(hop.account for hop in context.live.hops)} - {""}
    if concern.account and concern.account not in accounts:
        return False
    if concern.stream and complaint.stream:
        return concern.stream == complaint.stream
    if concern.stream:
        return bool(concern.account) and not complaint.subject
    names_stream = complaint.stream and re.search(rf"(?<![\w-]){re.escape(complaint.stream)}(?![\w-])", line)
    names_client = " - cid:" in line and any(f':{name}"' in line for name in client_names)
    return bool(concern.account or names_stream or names_client)
