"""Services of extensions that the inventory expects."""

from __future__ import annotations

from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Reason,
    Remedy,
    RequestEffect,
    Same,
    Severity,
    Subject,
    check,
)
from symphony_doctor.internal_api import cluster_finding

from ..common.causes import DOWN, ISOLATED, SLOW_SERVER
from ..common.wording import listing

_STATES = {Reason.NO_SERVICE: "is not connected", Reason.REQUEST_TIMED_OUT: "does not respond"}


@check(
    "EX002",
    name="extension-missing",
    severity=Severity.ERROR,
    transient=True,
    needs=(Kind.EXTENSIONS,),
    explained_by=(*(replace(cause, same=Same.CLUSTER) for cause in (DOWN[0], *ISOLATED)), *SLOW_SERVER),
    affects_requests=RequestEffect.NONE,
)
def extension_missing(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The service of an extension that the inventory expects does not respond.

    What it means: the pages, commands and API of the extension fail. Symphony itself drops the extension from its
    status about a minute after it stops.

    How it is seen: a request to $SRV.PING.NAME for each name under extensions in the inventory. The doctor asks with
    all given credentials of ordinary accounts. No service is subscribed, or none responds in time.

    What else it could be: the extension runs in an account that the doctor has no credentials for, or its service has
    another name. `nats micro list` shows the services of an account.

    By hand: start the extension, and read its log. Its token may have expired, or the host name in the token may not
    be reachable from its machine. SYMPHONY_ADDRESS overrides that name.

    Verify: `nats micro ping NAME` with credentials of its account.
    """
    for extension in cluster.extensions.get():
        failure = extension.failure
        if failure is None:
            continue
        # only a missing subscription or a timeout concerns the extension; any other failure leaves its state unknown
        if failure.reason not in _STATES:
            yield Gap(None, failure)
            continue
        action = "Start" if failure.reason is Reason.NO_SERVICE else "Restart"
        yield cluster_finding(
            title=f"Extension {extension.name} {_STATES[failure.reason]}",
            detail=f"The inventory expects this service. It was asked with {listing(extension.credentials)}.",
            subject=Subject("cluster", f"extension {extension.name}"),
            # the entry has a field for the subject, so its text omits it
            evidence=EvidenceEntry("cluster", failure.where, "a response", replace(failure, where="").why),
            remedies=(
                Remedy(f"{action} extension {extension.name} on its own machine, and check its log", ()),
                Remedy("Add credentials of its account with --creds", (), condition="it runs in another account"),
            ),
        )
