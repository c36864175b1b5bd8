"""Chooses the users that read the key, the object or the contents of a full stream."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from symphony_doctor.formats.nats.known_errors import KnownError, known_error
from symphony_doctor.model import retention
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.probe.client import Client
from symphony_doctor.why.account_storage import is_nearly_full
from symphony_doctor.why.complaint import Complaint
from symphony_doctor.why.contents_inquiry import limit_of_subjects, reached_limit, read_contents
from symphony_doctor.why.entry_inquiry import read_entry
from symphony_doctor.why.entry_names import is_valid_key
from symphony_doctor.why.responses import LiveEvidence
from symphony_doctor.why.stream_reader import StreamReader


class StoredInquiry:
    """The requests about stored data. ``log_in`` returns a client of the doctor's own access to an account."""

    def __init__(
        self, complaint: Complaint, cluster: Cluster, log_in: Callable[[str], Awaitable[Client | Missing]]
    ) -> None:
        self._complaint = complaint
        self._cluster = cluster
        self._log_in = log_in
        self._user: Client | None = None
        self._own: dict[str, Client | Missing] = {}

    async def read(self, live: LiveEvidence, user: Client | None) -> None:
        """Add the responses to ``live``. ``user`` is logged in to the account of the complaint."""
        complaint = self._complaint
        self._user = user
        if not (complaint.account and complaint.stream):
            return
        refusals = [login.failure for login in live.logins.values() if login.failure]
        if user is None and refusals:
            self._own[complaint.account] = refusals[0]
        stream = self._cluster.stream(complaint.account, complaint.stream)
        state = retention.led_state(stream)
        if complaint.entry and complaint.stream.startswith(("KV_", "OBJ_")):
            if stream is not None and stream.state is not None and not stream.state.leader and stream.state.raft_group:
                live.entry = Missing.of(Reason.UNKNOWN, detail=f"the leader of {stream.name}")
            else:
                live.entry = await read_entry(complaint, self._cluster, self._open_reader)
        if state is None:
            return
        is_full = reached_limit(state, known_error(complaint.error) or KnownError()) is not None
        is_full |= isinstance(live.usage, Seen) and is_nearly_full(live.usage.value)
        if is_full or limit_of_subjects(state):
            reader = await self._open_reader(complaint.account, complaint.stream)
            # a mapping or a transform changes the subject, and a wildcard can match millions
            is_stored = len(live.hops) <= 1 and not retention.setting(state.config, "subject_transform.dest")
            subject = live.hops[0].subject if live.hops and complaint.subject else complaint.subject
            subject = subject if is_stored and is_valid_key(subject) else ""
            live.contents = (
                reader if isinstance(reader, Missing) else await read_contents(reader, subject, is_full=is_full)
            )

    async def _open_reader(self, account: str, stream: str) -> StreamReader | Missing:
        """Return a reader with the user's login. Where that may not read, prefer the doctor's own access."""
        user = self._user if account == self._complaint.account else None
        if user is not None and StreamReader(user, stream).can_read_all:
            return StreamReader(user, stream)
        if account not in self._own:
            self._own[account] = await self._log_in(account)
        own = self._own[account]
        if isinstance(own, Client) and (user is None or StreamReader(own, stream).can_read_all):
            return StreamReader(own, stream)
        if user is not None:
            return StreamReader(user, stream)
        return own if isinstance(own, Missing) else StreamReader(own, stream)
