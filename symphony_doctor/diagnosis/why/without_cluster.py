"""The answer of `why` on a machine without a cluster: the meaning of the error, and the links to examine."""

from __future__ import annotations

import json
from typing import Final

from msgspec.structs import asdict

from symphony_doctor.diagnosis.why.complaint import Complaint
from symphony_doctor.diagnosis.why.context import LinkState
from symphony_doctor.diagnosis.why.report import SCHEMA
from symphony_doctor.formats.nats.known_errors import KnownError
from symphony_doctor.formats.printable import one_line
from symphony_doctor.output.reports.text.page import TextPage, cut

QUESTIONS: Final = {
    "account": "Does each node have a valid JWT, and does the account have room?",
    "login": "Can the user log in, within the limits?",
    "permission": "May the user send the request and get the reply?",
    "import": "Is the import in effect on each server?",
    "subscriber": "Does a client receive the subject, after mappings and imports?",
    "stream": "Does it exist, have a leader, and accept a message?",
    "mirror": "Does a mirror or source reach its origin?",
    "copies": "Do replicas, origin and mirrors agree on the key or object?",
    "key": "Does it have a value, and when does that expire?",
    "object": "Does it exist, with all its chunks?",
    "consumer": "Does it exist and deliver?",
    "read": "What do the servers return for the reads of a client library?",
    "client": "Is it connected, or did a server disconnect it?",
    "servers": "Do nodes and routes work?",
}


def _links_of(complaint: Complaint, error: KnownError) -> list[str]:
    """Return the links that can cause an error. Those about a key or an object apply only if one is named."""
    applies = {"copies": bool(complaint.entry), "key": bool(complaint.key), "object": bool(complaint.object)}
    applies["read"] = complaint.has_bucket or bool(complaint.consumer)
    return [link for link in QUESTIONS if error.concerns(link) and applies.get(link, True)]


def to_screen(complaint: Complaint, error: KnownError, width: int, *, color: bool) -> str:
    """Return the usual cause of an error, and the questions that a cluster would answer."""
    page = TextPage(width)
    page.add((cut(one_line(f'Why: "{complaint.error}"'), width), "bold"))
    page.wrap([(error.meaning or "The doctor does not know this error. It would search the logs for it.", "")])
    page.blank()
    page.add(("Nothing was examined. With a cluster, the doctor examines these links:", "bold yellow"))
    for name in _links_of(complaint, error):
        page.wrap([(f"{name:<11}", ""), (QUESTIONS[name], "")], indent=2, hanging=11)
    return page.text(color=color)


def to_document(complaint: Complaint, error: KnownError) -> str:
    """Return the meaning of an error and its links as JSON, without the keys that describe a cluster."""
    document = {
        "schema": SCHEMA,
        "request": asdict(complaint),
        "meaning": error.meaning,
        "links": [{"name": name, "state": LinkState.NOT_SEEN, "evidence": []} for name in _links_of(complaint, error)],
        "failed_link": None,
        "findings": [],
        "other_problems": 0,
        "old_release": None,
        "next_command": None,
    }
    return json.dumps(document, indent=2) + "\n"
