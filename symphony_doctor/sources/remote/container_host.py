"""A directory in a container: ``docker://CONTAINER/DIR`` or ``k8s://NAMESPACE/POD[:CONTAINER]/DIR``."""

from __future__ import annotations

import posixpath
import shlex
from pathlib import Path
from typing import ClassVar, Final

from msgspec import Struct

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.command import shell_line
from symphony_doctor.model.evidence import Missing, Reason

DOCKER: Final = "docker://"
KUBERNETES: Final = "k8s://"

_CONTAINER: Final = lazy_pattern(r"[A-Za-z0-9][A-Za-z0-9_.-]*")
_LABEL: Final = lazy_pattern(r"[a-z0-9]([a-z0-9-]*[a-z0-9])?")
_POD: Final = lazy_pattern(r"[a-z0-9]([a-z0-9.-]*[a-z0-9])?")

_DOCKER_FORM: Final = "docker://CONTAINER/DIR"
_KUBERNETES_FORM: Final = "k8s://NAMESPACE/POD[:CONTAINER]/DIR"

_FORBIDDEN: Final = lazy_pattern(
    r'cannot (\w+) resource "([a-z/]+)" in API group "[^"]*"(?: in the namespace "([a-z0-9-]+)")?'
)


_MAX_ERROR_LENGTH: Final = 200


class ContainerUrlError(ValueError):
    """The URL does not name a directory in a container. The message has the expected form."""


class ContainerHost(Struct, frozen=True):
    """A container in which programs can run. ``words`` is the ``docker exec`` or ``kubectl exec`` command.

    ``url`` is its URL without a directory, and ``host`` the name of the container or pod. Programs run as the user of
    the container, as the server does. ``namespace`` and ``container`` are set only for a pod.
    """

    url: str
    host: str
    words: tuple[str, ...]
    namespace: str = ""
    container: str = ""

    user: ClassVar[None] = None
    port: ClassVar[None] = None
    sudo: ClassVar[bool] = False

    @property
    def destination(self) -> str:
        """Return a key that identifies the container."""
        return self.url

    @property
    def program(self) -> str:
        """Return the program that opens the shell."""
        return self.words[0]

    @property
    def is_pod(self) -> bool:
        """Tell whether it is reached through the API server of Kubernetes."""
        return self.program == "kubectl"

    @property
    def command(self) -> str:
        """Return the command by which people run a program in it."""
        return shell_line(*(word for word in self.words if word != "-i"))

    @property
    def service(self) -> str:
        """Return the command that controls the container from outside, with ``{action}``."""
        program = f"kubectl -n {self.namespace}" if self.is_pod else "docker"
        return f"{program} {{action}} {shlex.quote(self.host)}"


def is_container(text: str) -> bool:
    """Tell whether this is the URL of a directory in a container."""
    return text.startswith((DOCKER, KUBERNETES))


def docker_host(container: str) -> ContainerHost:
    """Return a container of the Docker daemon that the environment leads to."""
    return ContainerHost(f"{DOCKER}{container}", container, ("docker", "exec", "-i", container))


def pod_host(namespace: str, pod: str, container: str = "") -> ContainerHost:
    """Return a container of a pod in the cluster of the current kubectl context: without a name the default one."""
    container_option = ("-c", container) if container else ()
    pod_and_container = f"{pod}:{container}" if container else pod
    command = ("kubectl", "exec", "-i", "-n", namespace, pod, *container_option, "--")
    return ContainerHost(f"{KUBERNETES}{namespace}/{pod_and_container}", pod, command, namespace, container)


def parse_container(text: str) -> tuple[ContainerHost, Path]:
    """Parse a ``docker://`` or ``k8s://`` URL into the container and the directory in it.

    Raises ``ContainerUrlError`` if a name is not valid, or if the URL has no directory.
    """
    from urllib.parse import unquote  # noqa: PLC0415 - only where there is a URL

    if text.startswith(DOCKER):
        form = _DOCKER_FORM
        host, directory = _split_docker_url(text)
    else:
        form = _KUBERNETES_FORM
        host, directory = _split_kubernetes_url(text)
    path = posixpath.normpath(f"/{unquote(directory).lstrip('/')}")
    if path == "/":
        raise ContainerUrlError(f"{text!r} has no directory. Expected {form}")
    if any(ord(character) < ord(" ") for character in path):
        raise ContainerUrlError(f"{text!r} has a control character in its directory")
    return host, Path(path)


def _split_docker_url(url: str) -> tuple[ContainerHost, str]:
    """Split ``docker://CONTAINER/DIR`` into the container and the directory. Raises ``ContainerUrlError``."""
    name, _, directory = url.removeprefix(DOCKER).partition("/")
    if not _CONTAINER.fullmatch(name):
        raise ContainerUrlError(f"{name!r} is not a valid container name. Expected {_DOCKER_FORM}")
    return docker_host(name), directory


def _split_kubernetes_url(url: str) -> tuple[ContainerHost, str]:
    """Split ``k8s://NAMESPACE/POD[:CONTAINER]/DIR`` into the pod and the directory. Raises ``ContainerUrlError``."""
    namespace, _, rest = url.removeprefix(KUBERNETES).partition("/")
    place, _, directory = rest.partition("/")
    pod, colon, container = place.partition(":")
    if not _LABEL.fullmatch(namespace):
        raise ContainerUrlError(f"{namespace!r} is not a valid namespace. Expected {_KUBERNETES_FORM}")
    if not _POD.fullmatch(pod) or (colon and not _LABEL.fullmatch(container)):
        raise ContainerUrlError(f"{place!r} is not a valid pod name. Expected {_KUBERNETES_FORM}")
    return pod_host(namespace, pod, container), directory


def container_failure(host: ContainerHost, where: str, printed: str, status: int | None) -> Missing:
    """Return why no shell could be opened in a container, or why it ended, and what to do.

    The cause is recognized from ``printed``, the error output of docker or kubectl, and from its exit ``status``.
    """
    lower = printed.lower()
    if (missing := missing_permission(where, printed)) is not None:
        return missing
    if "docker daemon" in lower:
        why = "the Docker daemon does not respond, or this user has no access to it. Try `docker ps`"
    elif _reports_unknown_container(lower):
        list_command = "kubectl get pods --all-namespaces" if host.is_pod else "docker ps --all"
        why = f"the container does not exist. `{list_command}` lists all"
    elif _reports_stopped_container(lower):
        return _stopped_container_failure(host, where)
    elif _reports_missing_shell(lower, status):
        return _missing_shell_failure(host, where, printed)
    else:
        why = _describe_lost_connection(host, lower, status)
    return Missing.of(Reason.NO_CONNECTION, where, why + quote_error_output(host.program, printed))


def _reports_unknown_container(lower_output: str) -> bool:
    """Tell whether the error output of docker or kubectl, in lower case, says that no container has that name."""
    return "no such container" in lower_output or "(notfound)" in lower_output


def _reports_stopped_container(lower_output: str) -> bool:
    """Tell whether the error output of docker or kubectl, in lower case, says that the container does not run."""
    return "is not running" in lower_output or "container not found" in lower_output or "is restarting" in lower_output


def _reports_missing_shell(lower_output: str, status: int | None) -> bool:
    """Tell whether the exit status or the lower-case error output of docker or kubectl shows that there is no shell."""
    # the exit statuses for a program that cannot be executed, or is not found
    if status in {126, 127}:
        return True
    return "executable file not found" in lower_output or "no such file or directory" in lower_output


def _stopped_container_failure(host: ContainerHost, where: str) -> Missing:
    """Report that a container is not running, and what to do. The message of docker or kubectl would add nothing."""
    advice = "Use --debug-pods to read its volumes" if host.is_pod else "Start it, or read its log"
    why = f"the container is not running. {advice}"
    return Missing.of(Reason.NO_CONNECTION, where, why)


def _missing_shell_failure(host: ContainerHost, where: str, printed: str) -> Missing:
    """Report that a container has no shell, with the option that reads its files without one."""
    alternative = "--debug-pods busybox" if host.is_pod else "--node with the directory of its volume"
    return Missing.of(Reason.NO_SHELL, where, alternative + quote_error_output(host.program, printed))


def _describe_lost_connection(host: ContainerHost, lower_output: str, status: int | None) -> str:
    """Say that the connection to Kubernetes or to a container has failed, and which command tests it."""
    if "connection to the server" in lower_output or "unable to connect to the server" in lower_output:
        return "the Kubernetes API server does not respond. Try `kubectl cluster-info`"
    status_text = "" if status is None else f" ({host.program} exit status {status})"
    return f"the connection was lost{status_text}. Try `{host.command} true`"


def missing_permission(where: str, printed: str) -> Missing | None:
    """Return the missing permission that an error of the API server names, or ``None``."""
    forbidden = _FORBIDDEN.search(printed)
    if forbidden is None:
        return None
    verb, resource, namespace = forbidden.groups()
    permission = f"{verb} {resource}" + (f" -n {namespace}" if namespace else "")
    return Missing.of(Reason.KUBERNETES_PERMISSION, where, permission)


def quote_error_output(program: str, text: str) -> str:
    """Return the end of a program's error output as `` (program: text)``, or an empty string without output."""
    line = harmless_line(text)
    return f" ({program}: {line})" if line else ""


def harmless_line(text: str) -> str:
    """Return the last two lines of a program's output as one short line, without control characters."""
    lines = [" ".join(_printable(line).split()) for line in text.splitlines()]
    # ssh frames what matters most in a box of at signs
    last = [line for line in lines if line and not line.startswith("@")][-2:]
    joined = "; ".join(last)
    return joined if len(joined) <= _MAX_ERROR_LENGTH else f"{joined[: _MAX_ERROR_LENGTH - 3]}..."


def _printable(text: str) -> str:
    return "".join(character if character.isprintable() else " " for character in text)
