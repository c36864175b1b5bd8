"""More pods for a chart, and the clients of a StatefulSet whose size changes."""

from __future__ import annotations

import asyncio
import contextlib
import re
import shlex
import subprocess
import time
from collections.abc import Iterator
from typing import TypeVar

from symphony_doctor.lab import buckets, control
from tests.measure.following.screens import Screen
from tests.measure.following.symphony import UNAVAILABLE
from tests.support.chart import Chart
from tests.support.installation_clients import BUCKET, connected, environment_of, is_whole, writing
from tests.support.kubernetes import wait
from tests.support.pod_nodes import PODS
from tests.support.program import doctor
from tests.support.volumes import StatefulSet

Site = TypeVar("Site", bound=StatefulSet)

_HOST_ADVICE = "systemctl|journalctl|--ssh|--node|`symphony-doctor join"


def in_own_namespace(site: Site) -> Site:
    """Give the namespace of a site a prefix, by which it is found in a cluster that runs already."""
    site.name = f"scale-{site.name}"
    site.access = f"--kubernetes={site.name}"
    return site


def typed(site: StatefulSet, command: str, *answers: str) -> Screen:
    """Run a command on the pods of a site, and require that it has no advice for hosts."""
    arguments = shlex.split(command)
    if not any(word.startswith("--kubernetes") for word in arguments):
        arguments.append(site.access)
    done = doctor(*arguments, *answers, environment=environment_of(site), directory=site.folder, within=600)
    screen = Screen(command, done.err + done.out, done.status)
    print(f"$ {command}\n{screen.text}")  # noqa: T201
    assert not screen.says(_HOST_ADVICE)
    return screen


def paste(site: Chart, screen: Screen, pattern: str, editor: str = "false") -> None:
    """Run the first block of a screen that calls kubectl and matches a pattern."""
    blocks = re.findall(r"(?m)^ *((?:kubectl|sh -c) (?:.*(?:\\|&&|\|)\n)*.*)", screen.text)
    block = next((block for block in blocks if re.search(pattern, block)), None)
    assert block, screen.text
    environment = site.environment | {"EDITOR": editor}
    done = subprocess.run(["/bin/bash", "-c", block], env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


def pods_up_to(count: int) -> list[str]:
    return [f"symphony-{number}" for number in range(count)]


def files_for(site: Chart, count: int) -> dict[str, str]:
    """Return the content of the Secret with a route to each of so many pods."""
    files = site.shared_files()
    text = files["nats.config"]
    first_route = re.findall(rf" *nats-route://{PODS[0]}\..*\n", text)[0]
    routes = "".join(first_route.replace(PODS[0], pod) for pod in pods_up_to(count))
    return files | {"nats.config": re.sub(r"( *nats-route://.*\n)+", routes, text)}


def scale(site: Chart, count: int) -> None:
    """Set spec.replicas, and wait until exactly these pods are ready."""
    site.kubectl("scale", "statefulset", "symphony", f"--replicas={count}")
    wait_for_pods(site, count)


def wait_for_pods(site: Chart, count: int) -> None:
    wait(lambda: sorted(site.pods()) == pods_up_to(count), f"{count} pods")
    if count:
        site.wait_for_rollout()


def wait_for_routes(site: Chart, without: str) -> None:
    """Wait until no pod has a route to one that was removed from the Secret."""

    def is_mounted() -> bool:
        # the kubelet refreshes the Secret of a pod that has changed, and otherwise after a minute or so
        site.kubectl("annotate", "--overwrite", "pods", "--all", f"touched={time.time()}")
        texts = (site.kubectl("exec", pod, "--", "cat", "/etc/symphony/nats.config") for pod in site.pods())
        return not any(f"//{without}." in text for text in texts)

    wait(is_mounted, "the new Secret")


def grow(site: Chart, count: int) -> None:
    """Add pods with empty volumes and their routes, and restart the others with these routes."""
    site.share(files_for(site, count))
    for pod in pods_up_to(count)[len(PODS) :]:
        site._provide_volume(pod)
    scale(site, count)
    restart_each(site, count, PODS)


def restart_each(site: Chart, count: int, pods: tuple[str, ...] = ()) -> None:
    """Restart some pods of a cluster with ``count`` pods, by default all of them."""
    wait(lambda: has_peers(site, count), f"{count} healthy peers")
    for pod in pods or pods_up_to(count):
        site.restart(pod)
        wait(lambda: has_peers(site, count), f"{count} healthy peers after the restart of {pod}")


def has_peers(site: Chart, count: int) -> bool:
    """Tell whether so many servers are healthy, and the meta group has no other peers."""

    async def look() -> bool:
        async with connected(site, "system", PODS[0]) as system:
            health = await control.ping(system, "HEALTHZ", expect=count)
            reports = await control.ping(system, "JSZ", expect=count)
        sizes = [report.get("meta_cluster", {}).get("cluster_size") for report in reports.values()]
        return [answer.get("status") for answer in health.values()] == ["ok"] * count and sizes == [count] * count

    try:
        return asyncio.run(look())
    except UNAVAILABLE:
        return False


@contextlib.contextmanager
def keeping_writes(site: Chart, count: int) -> Iterator[None]:
    """Let clients write during the block, which ends with ``count`` pods. Require their keys after restarts."""
    wait(lambda: is_whole(site), "a healthy cluster")
    with writing(site) as acknowledged:
        wait(lambda: bool(acknowledged), "a write")
        yield
        restart_each(site, count)
        written = len(acknowledged)
        wait(lambda: len(acknowledged) > written, "a write after the restarts")
    assert acknowledged <= asyncio.run(_keys(site))


async def _keys(site: Chart) -> set[str]:
    async with connected(site, "alice", PODS[0]) as client:
        info = await buckets.request(client, f"STREAM.INFO.KV_{BUCKET}", {"subjects_filter": ">"})
    return set(info["state"]["subjects"])
