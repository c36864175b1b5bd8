"""A Kubernetes with the image of an instance, for the tests of one module."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

from tests.support import images, kubernetes
from tests.support.kubernetes import Kubernetes

RUNNING = "SYMPHONY_DOCTOR_TESTS_KUBERNETES"
"""The variable with the directory of a cluster that runs already, which saves its start while a test is written."""


@contextlib.contextmanager
def kubernetes_with_image(root: Path) -> Iterator[Kubernetes]:
    """Run a cluster in the directory ``root`` until the block ends, unless ``RUNNING`` names one."""
    if running := os.environ.get(RUNNING):
        yield Kubernetes(Path(running), {**os.environ, "KUBECONFIG": f"{running}/admin.kubeconfig"})
        return
    with kubernetes.cluster(root / "cluster") as cluster:
        kubernetes.import_image(cluster.root, images.save_instance(root / "instance.tar"))
        yield cluster
