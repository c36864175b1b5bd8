"""A real Kubernetes of one machine: control plane, kubelet, name server, and containers of containerd.

Its API server listens on loopback, its kubelet on an interface of its own that leads nowhere. It needs root.
The kubelet and containerd have mount, IPC and UTS namespaces of their own, and keep the pods in cgroups of their own.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from tests.support import images
from tests.support.program import free_port

PROGRAMS = (
    "etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet", "kubectl", "containerd", "ctr",
    "coredns", "openssl", "ip", "unshare", "nsenter",
)  # fmt: skip
CNI = Path("/usr/lib/cni")
_PATH = os.pathsep.join(
    filter(None, (os.environ.get("KUBERNETES_PROGRAMS"), os.environ.get("PATH"), "/usr/sbin", "/sbin"))
)
MISSING = [name for name in PROGRAMS if shutil.which(name, path=_PATH) is None]
WHY = f"a Kubernetes cluster needs root, BusyBox, CNI plugins and {', '.join(PROGRAMS)}"
CAN_RUN = not MISSING and os.geteuid() == 0 and (CNI / "bridge").exists() and images.BUSYBOX is not None

KUBECTL = shutil.which("kubectl", path=_PATH)
MACHINE = "machine-1"
DOMAIN = "cluster.local"
_ADDRESS = "10.89.0.1"
_INTERFACE = "doctor-kube"
_BRIDGE = "doctor-pods"
_SECONDS = 240.0
_CGROUPS = Path("/sys/fs/cgroup")
_ISOLATION = """
for folder in /run/containerd /run/netns /var/lib/cni /var/lib/kubelet /var/log/containers; do
    mkdir -p $folder
    mount -t tmpfs tmpfs $folder
done
# No namespace has these settings of the kernel. The kubelet finds files with the values that it would set
for each in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \\
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file=$(mktemp -p /var/lib/kubelet)
    echo ${each#*=} > $file
    mount --bind $file /proc/sys/${each%=*}
done
mount --make-rshared /
echo ready
exec cat
"""


@dataclass(frozen=True)
class Kubernetes:
    """A cluster, and the environment in which kubectl talks to it as its administrator."""

    root: Path
    environment: dict[str, str]

    def kubectl(self, *arguments: str, data: str = "", check: bool = True) -> str:
        done = subprocess.run(
            [str(KUBECTL), *arguments],
            input=data,
            capture_output=True,
            text=True,
            env=self.environment,
            timeout=60,
            check=False,
        )
        assert done.returncode == 0 or not check, done.stderr
        return done.stdout

    def apply(self, *objects: Mapping[str, object]) -> None:
        text = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
        self.kubectl("apply", "-f", "-", data=text)

    def environment_of(self, user: str) -> dict[str, str]:
        """Return the environment of a user who has only the permissions that a test gives."""
        path = self.root / f"{user}.kubeconfig"
        path.write_text((self.root / "admin.kubeconfig").read_text().replace("token-of-admin", f"token-of-{user}"))
        return {**self.environment, "KUBECONFIG": str(path)}


@contextlib.contextmanager
def cluster(root: Path, api_host: str = "127.0.0.1") -> Iterator[Kubernetes]:
    """Run a cluster until the block ends, with the image for nodes. Each network namespace can have one.

    Only a test with a network namespace of its own may choose another ``api_host``.
    """
    root.mkdir(parents=True, exist_ok=True)
    with contextlib.ExitStack() as stack:
        # the interfaces have the same names in every test process
        network = Path("/proc/thread-self/ns/net").stat().st_ino
        lock = stack.enter_context((Path(tempfile.gettempdir()) / f"{_INTERFACE}-{network}.lock").open("w"))
        fcntl.flock(lock, fcntl.LOCK_EX)
        stack.callback(_remove_interfaces)
        _run("ip", "link", "add", _INTERFACE, "type", "bridge")
        _run("ip", "address", "add", f"{_ADDRESS}/32", "dev", _INTERFACE)
        _run("ip", "link", "set", _INTERFACE, "up")
        found = _control_plane(root, stack, api_host)
        _name_server(root, stack)
        group = _cgroups(stack)
        inside = _namespaces(stack)
        _containers(root, stack, inside)
        _kubelet(root, stack, inside, group)
        wait(lambda: '"Ready"' in _conditions(found), f"a machine that is ready ({root}/kubelet.log)")
        try:
            yield found
        finally:
            found.kubectl("delete", "pods", "--all", "--all-namespaces", "--force", "--grace-period=0", check=False)


def wait(is_so: Callable[[], bool], what: str) -> None:
    """Wait until something is so."""
    end = time.monotonic() + _SECONDS
    while not is_so():
        assert time.monotonic() < end, f"waited in vain for {what}"
        time.sleep(1.5)  # each start of kubectl, or of the doctor, costs as much processor time


def _conditions(found: Kubernetes) -> str:
    ready = '{.items[*].status.conditions[?(@.status=="True")].type}'
    return json.dumps(found.kubectl("get", "nodes", "-o", f"jsonpath={ready}", check=False).split())


def _control_plane(root: Path, stack: contextlib.ExitStack, host: str) -> Kubernetes:
    client, peer, port = (free_port() for _ in range(3))
    etcd = f"http://127.0.0.1:{client}"
    _start(
        stack, root, "etcd", f"--data-dir={root}/etcd", f"--listen-client-urls={etcd}",
        f"--advertise-client-urls={etcd}", f"--listen-peer-urls=http://127.0.0.1:{peer}",
        f"--initial-advertise-peer-urls=http://127.0.0.1:{peer}",
        f"--initial-cluster=default=http://127.0.0.1:{peer}", "--unsafe-no-fsync",
    )  # fmt: skip
    key = root / "accounts.key"
    _run("openssl", "genrsa", "-out", str(key), "2048")
    users = ('token-of-admin,admin,1,"system:masters"', "token-of-viewer,viewer,2", "token-of-stranger,stranger,3")
    (root / "tokens").write_text("\n".join(users) + "\n")
    _start(
        stack, root, "kube-apiserver", f"--etcd-servers={etcd}", f"--bind-address={host}", f"--secure-port={port}",
        f"--advertise-address={_ADDRESS}", f"--cert-dir={root}/certificates", f"--token-auth-file={root}/tokens",
        "--authorization-mode=RBAC", "--service-cluster-ip-range=10.251.0.0/24", "--allow-privileged",
        f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}",
        "--service-account-issuer=https://localhost", "--disable-admission-plugins=ServiceAccount",
        "--kubelet-preferred-address-types=InternalIP",
    )  # fmt: skip
    config = root / "admin.kubeconfig"
    config.write_text(
        "apiVersion: v1\nkind: Config\ncurrent-context: test\n"
        f"clusters: [{{name: test, cluster: {{server: 'https://{host}:{port}', insecure-skip-tls-verify: true}}}}]\n"
        "users: [{name: test, user: {token: token-of-admin}}]\n"
        "contexts: [{name: test, context: {cluster: test, user: test}}]\n"
    )
    found = Kubernetes(root, {**os.environ, "KUBECONFIG": str(config), "HOME": str(root), "PATH": _PATH})
    wait(
        lambda: found.kubectl("get", "--raw", "/readyz", check=False) == "ok",
        f"the API server ({root}/kube-apiserver.log)",
    )
    # they need no port, and exit if another connection has taken theirs
    options = (f"--kubeconfig={config}", "--secure-port=0", "--leader-elect=false")
    manager = _start(stack, root, "kube-controller-manager", *options)
    _start(stack, root, "kube-scheduler", *options)

    def do_controllers_work() -> bool:
        assert manager.poll() is None, (root / "kube-controller-manager.log").read_text()[-2000:]
        return bool(found.kubectl("get", "serviceaccount", "default", check=False))

    wait(do_controllers_work, "the service account that the controller manager creates")
    return found


def _name_server(root: Path, stack: contextlib.ExitStack) -> None:
    """Run CoreDNS for the names of Services and pods. It forwards no query, so other names do not exist."""
    (root / "Corefile").write_text(
        f".:53 {{\n  bind {_ADDRESS}\n  kubernetes {DOMAIN} {{\n    kubeconfig {root}/admin.kubeconfig test\n  }}\n}}\n"
    )
    _start(stack, root, "coredns", "-conf", f"{root}/Corefile")


def _cgroups(stack: contextlib.ExitStack) -> str:
    """Make a cgroup in each hierarchy, and return its name: the kubelet removes all pods that it does not know."""
    name = f"symphony-doctor-kubelet-{os.getpid()}"
    is_unified = (_CGROUPS / "cgroup.procs").exists()
    for tasks in [_CGROUPS / "cgroup.procs"] if is_unified else _CGROUPS.glob("*/cgroup.procs"):
        (tasks.parent / name).mkdir(exist_ok=True)
        stack.callback(_remove_cgroup, tasks.parent / name)
    stack.callback(_thaw, _CGROUPS / "freezer" / name)
    return name


def _thaw(group: Path) -> None:
    """Let frozen containers run. The runtime freezes one to kill it, and can end before it has thawed it."""
    for state in group.glob("**/freezer.state"):
        with contextlib.suppress(OSError):
            state.write_text("THAWED")


def _remove_cgroup(group: Path) -> None:
    def is_gone() -> bool:
        for folder, _, _ in os.walk(group, topdown=False):
            with contextlib.suppress(OSError):
                for process in Path(folder, "cgroup.procs").read_text().split():
                    os.kill(int(process), signal.SIGKILL)
                Path(folder).rmdir()
        return not group.exists()

    wait(is_gone, f"the end of the processes in {group}")


def _namespaces(stack: contextlib.ExitStack) -> tuple[str, ...]:
    """Make the namespaces, and return the command that runs a program in them."""
    kinds = ("--mount", "--ipc", "--uts")
    command = [str(shutil.which("unshare", path=_PATH)), *kinds, "--propagation=slave", "sh", "-ec", _ISOLATION]
    holder = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
    assert holder.stdout is not None
    assert holder.stdout.readline() == b"ready\n"
    return (str(shutil.which("nsenter", path=_PATH)), f"--target={holder.pid}", *kinds)


def _containers(root: Path, stack: contextlib.ExitStack, inside: tuple[str, ...]) -> None:
    network = {
        "cniVersion": "0.4.0", "name": "pods", "plugins": [
            {"type": "bridge", "bridge": _BRIDGE, "isGateway": True,
             "ipam": {"type": "host-local", "ranges": [[{"subnet": "10.90.0.0/24"}]], "dataDir": f"{root}/addresses",
                      "routes": [{"dst": f"{_ADDRESS}/32"}]}},
        ],
    }  # fmt: skip
    (root / "cni").mkdir()
    (root / "cni" / "pods.conflist").write_text(json.dumps(network))
    config = root / "containerd.toml"
    config.write_text(
        f'version = 2\nroot = "{root}/containerd"\nstate = "{root}/run"\n'
        f'[grpc]\naddress = "{root}/containerd.sock"\n'
        f'[plugins."io.containerd.grpc.v1.cri"]\nsandbox_image = "docker.io/library/{images.PAUSE}"\n'
        # a container of its own may not lower it
        "restrict_oom_score_adj = true\n"
        f'[plugins."io.containerd.grpc.v1.cri".containerd]\nsnapshotter = "native"\n'
        f'[plugins."io.containerd.grpc.v1.cri".cni]\nbin_dir = "{CNI}"\nconf_dir = "{root}/cni"\n'
    )
    stack.callback(_end_containers, root)
    _start(stack, root, "containerd", "--config", str(config), inside=inside)
    address = ("--address", f"{root}/containerd.sock", "--namespace", "k8s.io")
    wait(lambda: _is_done("ctr", *address, "version"), f"containerd ({root}/containerd.log)")
    import_image(root, images.save(root / "image.tar"))


def import_image(root: Path, image: Path) -> None:
    """Let the machine have an image that ``docker save`` or ``images`` wrote."""
    address = ("--address", f"{root}/containerd.sock", "--namespace", "k8s.io")
    _run("ctr", *address, "images", "import", "--snapshotter", "native", str(image))


def _kubelet(root: Path, stack: contextlib.ExitStack, inside: tuple[str, ...], group: str) -> None:
    settings = {
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration", "address": _ADDRESS,
        "port": free_port(), "healthzPort": 0, "readOnlyPort": 0, "cgroupDriver": "cgroupfs", "failSwapOn": False,
        "containerRuntimeEndpoint": f"unix://{root}/containerd.sock", "enforceNodeAllocatable": [],
        "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
        "authorization": {"mode": "AlwaysAllow"}, "evictionHard": {"memory.available": "1Mi"},
        "cgroupRoot": f"/{group}", "failCgroupV1": False,
        "clusterDNS": [_ADDRESS], "clusterDomain": DOMAIN, "resolvConf": "",
        "podLogsDir": f"{root}/pod-logs", "localStorageCapacityIsolation": False,
    }  # fmt: skip
    (root / "kubelet.json").write_text(json.dumps(settings))
    _start(
        stack, root, "kubelet", f"--config={root}/kubelet.json", f"--kubeconfig={root}/admin.kubeconfig",
        f"--root-dir={root}/kubelet", f"--hostname-override={MACHINE}", f"--node-ip={_ADDRESS}",
        f"--cert-dir={root}/certificates", inside=inside,
    )  # fmt: skip


def _start(
    stack: contextlib.ExitStack, root: Path, name: str, *arguments: str, inside: tuple[str, ...] = ()
) -> subprocess.Popen[bytes]:
    with (root / f"{name}.log").open("wb") as log:
        process = subprocess.Popen(
            [*inside, str(shutil.which(name, path=_PATH)), *arguments],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            env={**os.environ, "PATH": _PATH},
            start_new_session=True,
        )
    stack.callback(_end, process)
    return process


def _end(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    try:
        process.wait(20)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


def _end_containers(root: Path) -> None:
    """End what containerd leaves running. The mounts end with their namespace."""
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            words = (process / "cmdline").read_bytes().split(b"\0")
            if words[0].endswith(b"containerd-shim-runc-v2") and str(root).encode() in b" ".join(words):
                children = (process / "task" / process.name / "children").read_text().split()
                for each in (*children, process.name):
                    os.kill(int(each), signal.SIGKILL)


def _remove_interfaces() -> None:
    for name in (_INTERFACE, _BRIDGE):
        _is_done("ip", "link", "delete", name)


def _run(*command: str) -> None:
    subprocess.run([str(shutil.which(command[0], path=_PATH)), *command[1:]], check=True, capture_output=True)


def _is_done(*command: str) -> bool:
    program = str(shutil.which(command[0], path=_PATH))
    return subprocess.run([program, *command[1:]], check=False, capture_output=True).returncode == 0
