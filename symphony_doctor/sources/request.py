"""Request of a run: its targets, credentials and limits."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from msgspec import Struct, field

from symphony_doctor.model.client_path import ClientEndpoint
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.judging import DEFAULT_JUDGING, Judging
from symphony_doctor.model.log import Log
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.files.file_system import LogFiles
from symphony_doctor.sources.logs.files import LogFile
from symphony_doctor.sources.logs.limits import LogReadResult, SlowLog
from symphony_doctor.sources.nats.credentials import Credentials, Tls
from symphony_doctor.sources.nats.profiles import Profiles
from symphony_doctor.sources.nats.session import Session
from symphony_doctor.sources.node.decoders import Decoders
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.observation import Address, Observation, Sample
from symphony_doctor.sources.progress import ProgressControl
from symphony_doctor.sources.slow_reads import SlowReads


class Verification(Struct, frozen=True):
    """The streams whose messages are verified; all if ``names`` is empty. ``rate`` is in bytes per second."""

    names: tuple[str, ...] = ()
    rate: int | None = None


class Request(Struct, frozen=True):
    """Targets and limits of a run. ``seconds`` is the deadline of each node, not the sum of them.

    With ``further_credentials``, a login shows which user belongs to the system account; the others see only their
    account. ``repair_credentials`` are for remedies, and for the streams of their accounts. The servers are queried
    ``samples`` times, ``interval`` seconds apart. ``uis`` are the UI addresses that the user specified.

    ``record`` receives each raw response of the last sample: server id, endpoint and bytes. ``keep_log`` receives each
    node log that was read, with its file system. ``control`` receives the progress, and can interrupt the run.

    Log complaints that ended before ``logs_since`` (Unix seconds) are omitted. Without ``read_data``, only the
    configuration files of a node are read. ``judging`` has the settings for the checks.
    """

    directories: tuple[NodeDirectory, ...] = ()
    servers: tuple[Address, ...] = ()
    credentials: Credentials | None = None
    network: bool = True
    opens_tunnels: bool = False
    """Prepare the way to the nodes' ports even without ``network``, for a caller that opens its own connection."""
    seconds: float = 5.0
    environment: Mapping[str, str] = field(default_factory=dict)
    load_balancers: tuple[Path, ...] = ()
    logs: tuple[LogFile, ...] = ()
    tls: Tls = field(default_factory=Tls)
    further_credentials: tuple[Credentials, ...] = ()
    repair_credentials: tuple[Credentials, ...] = ()
    bundles: tuple[Path, ...] = ()
    samples: int = 1
    interval: float = 5.0
    record: Callable[[str, str, bytes], None] | None = None
    keep_log: Callable[[Log, LogFiles], None] | None = None
    read_logs: bool = True
    read_data: bool = True
    logs_since: float | None = None
    uis: tuple[Address, ...] = ()
    judging: Judging = DEFAULT_JUDGING
    journal: Path | None = None
    """the directory of the journal, if it is not the default one"""
    control: ProgressControl = field(default_factory=ProgressControl)
    debug_image: str | None = None
    """the image of debug pods; empty for that of each node, ``None`` if none may be started"""
    is_gentle: bool = False
    """pause between expensive requests"""
    session: Session | None = None
    """connections and responses that are kept from one diagnosis to the next"""
    uses_seeds: bool = True
    """make users from the seeds in symphony.config"""
    options: tuple[str, ...] = ()
    """the options of the command line that lead to the cluster, for the commands that a report suggests"""
    repeated: tuple[str, ...] | None = None
    """the same options with full paths; ``None`` if they name servers, whose addresses can contain passwords"""
    is_named: bool = False
    """these options name the nodes; they were not found on this machine"""
    unread_hosts: tuple[str, ...] = ()
    """the hosts on which an unasked attempt at SSH has failed; ``--ssh`` waits longer, asks, and reports why"""
    earlier: Sample | None = None
    """the first sample, while a later one is taken"""
    verification: Verification | None = None
    """``None`` for Symphony's own buckets, while they are small"""
    urls: tuple[ClientEndpoint, ...] = ()
    """the public addresses of the cluster"""
    backups: Path | None = None
    """the inventory's backup directory; ``None`` also if the command line selects the cluster"""
    extends_timeout: bool = False
    """the user has set no timeout, so a large cluster and a read that makes progress get more than ``seconds``"""
    walks_paths: bool = True
    """connect as clients do; only a diagnosis needs that"""
    outline: Callable[[Sequence[Observation]], Cluster] | None = None
    """joins observations to nodes, whose addresses are then tried"""
    history_since: float | None = None
    """read only the history of logs, but all of it back to this time in Unix seconds, and the kernel's log too"""
    reads_meta_log: bool = False
    """read the meta group's log also if no check needs it: it names the streams of a node that is down"""
    profiles: Profiles | None = None
    """receives the profiles of the servers"""
    account: str = ""
    """name or key of the account whose imports and subjects are verified; empty for a sample of all"""
    slow_reads: SlowReads | None = None
    """gives more time to nodes whose files time out; only a command that changes the cluster has it"""
    decoders: Decoders | None = None
    """those of earlier samples, for a command that connects to the hosts again for each"""
    slow_logs: dict[str, SlowLog] = field(default_factory=dict)
    """the logs that were slow earlier in this command, by the place of their node"""
    costly_logs: dict[str, LogReadResult] = field(default_factory=dict)
    """the last reads of those logs that took long, by the place of their node"""
    reuses_costly_logs: bool = False
    """the caller needs only how each server has started, so a costly log is not read again while its server runs"""

    def deadline(self) -> Deadline:
        """Return the deadline of a read that begins now."""
        return Deadline.when_stalled(self.seconds) if self.extends_timeout else Deadline.after(self.seconds)

    def seconds_to_read(self, node: NodeDirectory) -> float:
        """Return the timeout for the files of a node."""
        return self.seconds if self.slow_reads is None else self.slow_reads.seconds(node.place, self.seconds)

    @property
    def is_for_change(self) -> bool:
        """Tell whether the command changes the cluster."""
        return self.slow_reads is not None

    @property
    def is_live(self) -> bool:
        """Tell whether the request has any source other than bundles."""
        return any((self.directories, self.servers, self.urls, self.load_balancers, self.logs, self.credentials))
