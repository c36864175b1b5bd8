"""The recent warnings and errors of the servers that name the stream, the account or a client of a request."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Final

from symphony_doctor.diagnosis.why.context import RECENT_SECONDS, Note, RequestContext
from symphony_doctor.formats.logs.complaints import LEVEL_FRAGMENTS, concern_of, read_complaint
from symphony_doctor.formats.logs.wrappers import unwrap
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.log import Log
from symphony_doctor.model.lookup import items_of
from symphony_doctor.sources.files.file_system import LOCAL, LogFiles
from symphony_doctor.sources.logs.parts import TAIL, tail_of
from symphony_doctor.sources.nats.connection import OWN_NAME

_LEVEL: Final = lazy_pattern("|".join(LEVEL_FRAGMENTS))
_MAX_KEPT_LINES: Final = 300
_MAX_SHOWN_LINES: Final = 5
_MAX_LINE_CHARACTERS: Final = 600


def read_warnings(
    cluster: Cluster, log_files: Mapping[Log, LogFiles], mask: Callable[[str], str]
) -> dict[str, list[str]]:
    """Return by node name the recent warnings and errors in its logs, with their secrets hidden by ``mask``.

    Each begins with the connection that it names, if any. Lines about the doctor's own connections are omitted.
    ``log_files`` has the file access through which the diagnosis read each log.
    """
    warnings: dict[str, list[str]] = {}
    since = cluster.observed_at - RECENT_SECONDS
    for node in cluster.nodes:
        for log in items_of(node.log):
            files = log_files.get(log, LOCAL)
            text = tail_of(Path(log.path), since, files, limit=TAIL) or ""
            for connection, message in _last_warnings_in(text):
                if OWN_NAME not in connection:
                    warning = mask(connection + message)[:_MAX_LINE_CHARACTERS]
                    warnings.setdefault(node.name, []).append(warning)
    return warnings


def _last_warnings_in(log_text: str) -> Iterator[tuple[str, str]]:
    """Yield the connection and the message of each of the last warnings and errors in a log."""
    warning_lines = list(filter(_LEVEL.search, log_text.split("\n")))
    for line in warning_lines[-_MAX_KEPT_LINES:]:
        if connection_and_message := read_complaint(unwrap(line)):
            yield connection_and_message


def warning_notes(context: RequestContext) -> Iterator[Note]:
    """Yield a few recent warnings of the servers that are about the request, as quotations.

    Of the warnings that have the same pattern, only one is yielded: the newest of the first node that has one. Routine
    warnings come last.
    """
    if not context.live.warnings:
        return
    client_names = context.client_names()
    quoted_patterns = set()
    unusual_notes = []
    routine_notes = []
    for node, lines in context.live.warnings.items():
        for line in reversed(lines):
            # the parser separates the connection from the message, but needs a line with a log level
            _, message = read_complaint(f"[WRN] {line}") or ("", line)
            concern = concern_of(message)
            if concern.pattern in quoted_patterns or not _is_about_request(context, line, client_names):
                continue
            quoted_patterns.add(concern.pattern)
            with_account_name = message.replace(context.complaint.account, context.account_name())
            note = Note(f"warning: {with_account_name}", node, is_quotation=True)
            if concern.is_routine:
                routine_notes.append(note)
            else:
                unusual_notes.append(note)
    yield from (unusual_notes + routine_notes)[:_MAX_SHOWN_LINES]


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
        # The request names no stream. A stream of its account still matters, unless the request is about one subject.
        return bool(concern.account) and not complaint.subject
    return bool(concern.account) or _names_stream(line, complaint.stream) or _names_client(line, client_names)


def _names_stream(line: str, stream: str) -> bool:
    """Tell whether a log line has a stream's name as a whole word. False for an empty name."""
    return bool(stream and re.search(rf"(?<![\w-]){re.escape(stream)}(?![\w-])", line))


def _names_client(line: str, client_names: set[str]) -> bool:
    """Tell whether a log line is about a connection, which has a ``cid``, of one of these clients."""
    return " - cid:" in line and any(f':{name}"' in line for name in client_names)
