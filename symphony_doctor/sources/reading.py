"""Decoders that all server answers share."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from msgspec import Struct, field

from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.identity import Flaw, Token
from symphony_doctor.model.jetstream import StreamState
from symphony_doctor.sources.nats.profiles import Profiles
from symphony_doctor.sources.nats.session import Session
from symphony_doctor.sources.node.stream_configs import StreamConfigReader
from symphony_doctor.sources.observation import Record, Sample
from symphony_doctor.sources.pacing import Pacer
from symphony_doctor.sources.progress import ProgressControl


class QueryContext(Struct, frozen=True):
    """The decoders and the state that all server queries of one sample share.

    ``token`` decodes JWTs, ``stream_config`` decodes stream configurations, and ``fingerprint`` replaces a secret.
    ``record`` receives the raw responses, and ``control`` the progress. ``session`` is set for repeated queries.
    ``account_files`` has the accounts in the resolver of each node whose JWTs were all read, by the node's directory.
    """

    token: Callable[[str], Token | Flaw]
    stream_config: StreamConfigReader
    fingerprint: Callable[[str], str]
    record: Record | None = None
    control: ProgressControl = field(default_factory=ProgressControl)
    pacer: Pacer = field(default_factory=Pacer)
    session: Session | None = None
    earlier: Sample | None = None
    profiles: Profiles | None = None
    account: str = ""
    known_accounts: Callable[[], Mapping[bytes, Token | Flaw]] = dict
    account_files: Mapping[str, frozenset[str]] = {}

    def earlier_streams(self, server_id: str) -> tuple[StreamState, ...]:
        """Return the streams that a server reported in the earlier sample."""
        if self.earlier is None:
            return ()
        for answers in self.earlier.observations:
            if answers.server_id == server_id and isinstance(answers.jetstream, Seen):
                return answers.jetstream.value.streams
        return ()
