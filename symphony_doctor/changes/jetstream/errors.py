"""The failures of requests, and their codes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from enum import IntEnum
from typing import Final

from symphony_doctor.common.errors import DoctorError, NotDoneError
from symphony_doctor.model.action import RepairFailed, RepairRefused, RepairUncertain


class Code(IntEnum):
    """The error codes of the JetStream API that decide something (errors.json). Negative ones are the client's."""

    NO_RESPONSE = -1
    NO_RESPONDERS = -2
    NO_LEADER = -3
    SNAPSHOT_ABORTED = 500
    ACCOUNT_RESOURCES = 10002
    BAD_REQUEST = 10003
    INCOMPLETE = 10004
    NO_PEERS = 10005
    UNAVAILABLE = 10008
    NOT_LEADER = 10009
    NO_CONSUMER = 10014
    NO_RESOURCES = 10023
    TOO_MANY_STREAMS = 10027
    NO_MEMORY = 10028
    NO_ACCOUNT = 10035
    NO_MESSAGE = 10037
    DISABLED_FOR_ACCOUNT = 10039
    NOT_A_MEMBER = 10044
    NO_STORAGE = 10047
    CREATE_FAILED = 10049
    STREAM_ERROR = 10051
    INVALID_CONFIG = 10052
    NAME_IN_USE = 10058
    NO_STREAM = 10059
    RESTORE_FAILED = 10062
    SNAPSHOT_FAILED = 10064
    SUBJECTS_OVERLAP = 10065
    WRONG_LAST_SEQUENCE = 10071
    DISABLED = 10076
    MAX_BYTES_REQUIRED = 10113
    STREAM_OFFLINE = 10118
    NO_TIER = 10120
    MAX_BYTES_EXCEEDED = 10122
    NAME_IN_USE_FOR_RESTORE = 10130
    NO_CONSUMER_TO_UPDATE = 10149
    WRITE_IN_FLIGHT = 10164
    MEMBERS_CHANGE = 10202


TEMPORARY: Final = frozenset(
    {Code.NO_RESPONSE, Code.NO_RESPONDERS, Code.NO_LEADER}
    # during an election or a change of peers
    | {Code.INCOMPLETE, Code.UNAVAILABLE, Code.NOT_LEADER, Code.STREAM_OFFLINE, Code.MEMBERS_CHANGE}
    # while a cluster forms
    | {Code.NO_PEERS, Code.NO_RESOURCES, Code.NO_ACCOUNT, Code.DISABLED_FOR_ACCOUNT, Code.CREATE_FAILED, Code.DISABLED}
)
NAME_TAKEN: Final = frozenset({Code.NAME_IN_USE, Code.NAME_IN_USE_FOR_RESTORE})
NO_ROOM: Final = frozenset({Code.ACCOUNT_RESOURCES, Code.TOO_MANY_STREAMS, Code.NO_MEMORY, Code.NO_STORAGE})

FAILURES: Final = (DoctorError, RepairFailed, RepairRefused, RepairUncertain)
"""All that a login, a request or an operation on streams raises."""


class RequestFailed(NotDoneError, RepairFailed):  # noqa: N818 - named by what it is
    """A request did not succeed. The message is the ``context``, such as the subject, followed by the ``reason``."""

    def __init__(self, reason: str, code: int | None = None, context: str = "") -> None:
        super().__init__(f"{context.removeprefix('$JS.API.')}: {reason}" if context else reason)
        self.reason = reason
        self.code = code


class RequestUncertain(RequestFailed, RepairUncertain):
    """A request got no usable response, so a server may have acted on it."""


class ignoring(AbstractContextManager[None]):  # noqa: N801 - used like `suppress`
    """A block that suppresses the failures with these codes."""

    def __init__(self, *codes: Code) -> None:
        self._codes = codes

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> bool:
        """Tell whether the error is suppressed."""
        return isinstance(error, RequestFailed) and error.code in self._codes


@contextmanager
def failing_as(context: str) -> Iterator[None]:
    """Name a task in place of the subject in each failure."""
    try:
        yield
    except RequestFailed as error:
        raise type(error)(error.reason, error.code, context) from None
