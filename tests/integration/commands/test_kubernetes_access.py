"""An operator who has only kubectl follows the screen from a plain `run` to the system account."""

import pytest

from tests.support import kubernetes
from tests.support.installation_clients import surviving, type_command
from tests.support.pod_nodes import PODS
from tests.support.scaling import in_own_namespace, typed
from tests.support.volumes import DATA_ONLY, WIZARD, StatefulSet

pytestmark = [pytest.mark.cluster, pytest.mark.skipif(not kubernetes.CAN_RUN, reason=kubernetes.WHY)]


def installation(runtime, folder, layout, setting):
    site = in_own_namespace(StatefulSet(*runtime, folder, layout))
    for pod in PODS:
        with (folder / "files" / pod / "nats.config").open("a") as file:
            file.write(f"\n{setting}\n")
    return site


@pytest.mark.parametrize("setting", ["", "http_port: 8222"], ids=["plain", "monitored"])
@pytest.mark.parametrize("layout", [DATA_ONLY, WIZARD], ids=["secret", "volumes"])
def test_the_screens_lead_to_the_system_account(runtime, tmp_path, layout, setting):
    with installation(runtime, tmp_path, layout, setting).running() as site, surviving(site):
        assert type_command(site, "run").offers == ["run --kubernetes"]
        diagnosis = typed(site, "run --wait=1m --fail-on=error")
        offers = [offer for offer in diagnosis.offers if offer.startswith("credentials")]
        assert offers, diagnosis.text
        key = typed(site, offers[0], "--yes")
        assert key.says("3 servers accepted the key"), key.text

        afterwards = typed(site, key.offers[-1])
        assert afterwards.says("Access: system account"), afterwards.text
        assert not afterwards.says("set up access")
