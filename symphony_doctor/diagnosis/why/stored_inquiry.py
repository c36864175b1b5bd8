"""Chooses the users that read the key, the object or the contents of a full stream."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from symphony_doctor.diagnosis.probe.client import Client
from symphony_doctor.diagnosis.why.account_storage import is_nearly_full
from symphony_doctor.diagnosis.why.complaint import Complaint
from symphony_doctor.diagnosis.why.contents_inquiry import limit_of_subjects, reached_limit, read_contents
from symphony_doctor.diagnosis.why.entry_inquiry import read_entry
from symphony_doctor.diagnosis.why.entry_names import is_valid_key
from symphony_doctor.diagnosis.why.responses import LiveEvidence
from symphony_doctor.diagnosis.why.stored import BucketEntry, Contents
from symphony_doctor.diagnosis.why.stream_reader import StreamReader
from symphony_doctor.formats.nats.known_errors import KnownError, known_error
from symphony_doctor.model import retention
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.jetstream import Stream, StreamState


class StoredInquiry:
    """The requests about stored data. ``log_in`` returns a client of the doctor's own access to an account."""

    def __init__(
        self, complaint: Complaint, cluster: Cluster, log_in: Callable[[str], Awaitable[Client | Missing]]
    ) -> None:
        """Prepare to read the stored data of a complaint. ``log_in`` opens the doctor's own access to an account."""
        self._complaint = complaint
        self._cluster = cluster
        self._log_in = log_in
        self._user: Client | None = None
        """the existing login to the account of the complaint, which ``read`` sets"""
        self._own_clients: dict[str, Client | Missing] = {}
        """the result of ``log_in`` by account key, so that each login is tried only once"""

    async def read(self, live: LiveEvidence, user: Client | None) -> None:
        """Add to ``live`` the key or object that the complaint names, and the contents of its stream if that is full.

        ``user`` is logged in to the account of the complaint; ``None`` if no login has succeeded.
        """
        complaint = self._complaint
        self._user = user
        if not (complaint.account and complaint.stream):
            return
        if user is None:
            self._remember_failed_login(live)
        stream = self._cluster.stream(complaint.account, complaint.stream)
        if complaint.entry and complaint.stream.startswith(("KV_", "OBJ_")):
            live.entry = await self._read_entry(stream)
        await self._read_contents_if_full(live, stream)

    def _remember_failed_login(self, live: LiveEvidence) -> None:
        """Record the first failure of a login to the complaint's account, if any, so that no further one is tried."""
        login_failures = [login.failure for login in live.logins.values() if login.failure]
        if login_failures:
            self._own_clients[self._complaint.account] = login_failures[0]

    async def _read_contents_if_full(self, live: LiveEvidence, stream: Stream | None) -> None:
        """Add the contents of a stream to ``live`` if they can explain why it refuses messages.

        That is so if the stream is full, if its account is nearly full, or if single subjects can be full.
        """
        state = retention.led_state(stream)
        if state is None:
            return  # no leader has reported the stream's size
        error = known_error(self._complaint.error) or KnownError()
        is_stream_full = reached_limit(state, error) is not None
        is_account_full = isinstance(live.usage, Seen) and is_nearly_full(live.usage.value)
        is_full = is_stream_full or is_account_full
        if is_full or limit_of_subjects(state):
            live.contents = await self._read_contents(live, state, is_full=is_full)

    async def _read_entry(self, stream: Stream | None) -> BucketEntry | Missing:
        """Read the key or the object, unless its stream is known to have no leader."""
        if stream is not None and stream.state is not None:
            is_leaderless = stream.state.raft_group and not stream.state.leader
            if is_leaderless:
                return Missing.of(Reason.UNKNOWN, detail=f"the leader of {stream.name}")
        return await read_entry(self._complaint, self._cluster, self._open_reader)

    async def _read_contents(self, live: LiveEvidence, state: StreamState, *, is_full: bool) -> Contents | Missing:
        """Read the contents of the stream. Count the request's subject too, if its stored form is known.

        ``is_full`` means that the stream or its account is at or near a limit, so sample messages are read too.
        """
        reader = await self._open_reader(self._complaint.account, self._complaint.stream)
        if isinstance(reader, Missing):
            return reader
        subject = self._complaint.subject
        if subject and live.hops:
            # the subject after the account's mappings
            subject = live.hops[0].subject
        # the stored subject is unknown after a further mapping or import, or a transform of the stream
        may_change = len(live.hops) > 1 or retention.setting(state.config, "subject_transform.dest")
        # a wildcard, which no valid key has, could match millions of subjects
        if may_change or not is_valid_key(subject):
            subject = ""
        return await read_contents(reader, subject, is_full=is_full)

    async def _open_reader(self, account: str, stream: str) -> StreamReader | Missing:
        """Return a reader for a stream, or the reason why no login to its account has succeeded.

        A login that may read everything is preferred: first the user's, then the doctor's own. If neither may read
        everything, the user's login is used. Without a user, the doctor's own login is used in any case.
        """
        user = self._user if account == self._complaint.account else None
        if user is not None and StreamReader(user, stream).can_read_all:
            return StreamReader(user, stream)
        own_client = await self._own_client(account)
        if user is None:
            return own_client if isinstance(own_client, Missing) else StreamReader(own_client, stream)
        if isinstance(own_client, Client) and StreamReader(own_client, stream).can_read_all:
            return StreamReader(own_client, stream)
        return StreamReader(user, stream)

    async def _own_client(self, account: str) -> Client | Missing:
        """Return the doctor's own login to an account, or why it has failed. It is tried only once for each account."""
        if account not in self._own_clients:
            self._own_clients[account] = await self._log_in(account)
        return self._own_clients[account]
