"""An image of BusyBox and a static nats-server, as ``docker save`` writes one: no program is needed to make it."""

from __future__ import annotations

import hashlib
import io
import json
import shutil
import subprocess
import tarfile
from collections.abc import Mapping
from pathlib import Path

from symphony_doctor.lab.server import find_server

BUSYBOX = shutil.which("busybox")
IMAGE = "symphony:test"
PAUSE = "pause:1"
"""The same under the name by which containerd holds the namespaces of a pod."""
INSTANCE = "symphony:instance"
INSTANCE_USER = 990

_INSTANCE_PROGRAM = b"""#!/bin/sh
mkdir -p /tmp/ui/api/v1
if [ -e "${2%/*}/symphony.config" ]; then
    for name in ping health ready symphonyinfo; do echo '{"message": "pong"}' > /tmp/ui/api/v1/$name; done
    httpd -p 8080 -h /tmp/ui
    exec nats-server "$@"
fi
[ "$WIZARD" = yes ] || { echo "symphony: open ${2%/*}/symphony.config: no such file or directory"; exit 1; }
echo "No configuration found, starting the setup wizard"
for name in ping health ready symphonyinfo; do
    echo '<!doctype html><title>Symphony setup</title>' > /tmp/ui/api/v1/$name
done
trap exit TERM
httpd -f -p 8080 -h /tmp/ui &
wait
"""


def save(path: Path) -> Path:
    """Write the image, which sleeps unless it is told otherwise; return the path."""
    return save_layer(path, busybox_layer(), {"Env": ["PATH=/bin"], "Cmd": ["sleep", "100000000"]}, IMAGE, PAUSE)


def save_instance(path: Path) -> Path:
    """Write an image with the program ``symphony -c FILE``, whose user is not root; return the path.

    Without symphony.config, the program shows the setup wizard if ``WIZARD`` is ``yes``, and fails otherwise.
    """
    layer = io.BytesIO(busybox_layer())
    with tarfile.open(fileobj=layer, mode="a") as archive:
        _add(archive, "bin/symphony", _INSTANCE_PROGRAM)
        for name in ("bin", "opt", "opt/symphony", "var", "var/lib", "var/lib/symphony"):
            directory = tarfile.TarInfo(name)
            directory.type = tarfile.DIRTYPE
            directory.mode = 0o755
            directory.uid = directory.gid = INSTANCE_USER if name.endswith("symphony") else 0
            archive.addfile(directory)
    settings = {"Env": ["PATH=/bin"], "User": f"{INSTANCE_USER}:{INSTANCE_USER}"}
    return save_layer(path, layer.getvalue(), settings, INSTANCE)


def save_without_shell(path: Path, name: str) -> Path:
    """Write an image that contains only nats-server; return the path."""
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as archive:
        _add(archive, "bin/nats-server", find_server(None).read_bytes())
    return save_layer(path, layer.getvalue(), {"Env": ["PATH=/bin"]}, name)


def save_layer(path: Path, layer: bytes, settings: Mapping[str, object], *names: str) -> Path:
    """Write an image of one layer, a tar archive; return the path."""
    digest = hashlib.sha256(layer).hexdigest()
    config = json.dumps(
        {
            "architecture": "amd64",
            "os": "linux",
            "config": settings,
            "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
        }
    ).encode()
    name = f"{hashlib.sha256(config).hexdigest()}.json"
    manifest = json.dumps([{"Config": name, "RepoTags": names, "Layers": [f"{digest}/layer.tar"]}]).encode()
    with tarfile.open(path, "w") as archive:
        for member, content in ((name, config), (f"{digest}/layer.tar", layer), ("manifest.json", manifest)):
            _add(archive, member, content)
    return path


def busybox_layer() -> bytes:
    """Return a tar archive of BusyBox and nats-server."""
    assert BUSYBOX is not None
    applets = subprocess.run([BUSYBOX, "--list"], capture_output=True, text=True, check=True).stdout.split()
    written = io.BytesIO()
    with tarfile.open(fileobj=written, mode="w") as archive:
        _add(archive, "bin/busybox", Path(BUSYBOX).read_bytes())
        _add(archive, "bin/nats-server", find_server(None).read_bytes())
        for name in applets:
            if name != "busybox":
                link = tarfile.TarInfo(f"bin/{name}")
                link.type = tarfile.SYMTYPE
                link.linkname = "busybox"
                archive.addfile(link)
        directory = tarfile.TarInfo("tmp")
        directory.type = tarfile.DIRTYPE
        directory.mode = 0o1777
        archive.addfile(directory)
    return written.getvalue()


def _add(archive: tarfile.TarFile, name: str, content: bytes) -> None:
    member = tarfile.TarInfo(name)
    member.size = len(content)
    member.mode = 0o755
    archive.addfile(member, io.BytesIO(content))
