"""A lab whose UI ports are closed."""

from symphony_doctor.lab import processes, startup
from symphony_doctor.lab.servers import LabServers


async def stop_ui(lab: LabServers) -> None:
    """Stop what answers on the UI ports, of all nodes."""
    mine = startup.ui_processes(lab.state)
    await processes.stop(mine)
    lab.state.helpers = [helper for helper in lab.state.helpers if helper not in mine]
    lab.save()
