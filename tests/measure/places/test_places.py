"""One fault of ``python -m tests.measure.places``, whose node can be read only through ``docker cp``."""

from __future__ import annotations

import pytest

from tests.support.containers import CAN_RUN, COMPOSE, WHY, daemon

from .runtimes import Compose
from .trial import differences


@pytest.mark.cluster
@pytest.mark.skipif(not CAN_RUN or COMPOSE is None, reason=f"{WHY}, and docker-compose")
@pytest.mark.extended
def test_a_compose_project_has_the_findings_of_its_directories(tmp_path_factory: pytest.TempPathFactory) -> None:
    root = tmp_path_factory.mktemp("places")
    with daemon(root / "d", "--bridge=none") as docker:
        assert differences(Compose(docker), "wizard-showing", root / "lab") == {"--docker": [], "docker://": []}
