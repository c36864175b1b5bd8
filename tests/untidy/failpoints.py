"""The doctor with failpoints: ``python failpoints.py LOG SEED SHARE ARGUMENT...``.

A failpoint is before and after each step of the runner, between a step and its record, before and after each part of a
procedure, and before and after each entry with which a repair or a join records its progress. The doctor kills itself
at the first one that the ``LOG`` does not list yet, and that is among the ``SHARE`` that the seed draws.
"""

import functools
import os
import random
import signal
import sys
from pathlib import Path


def kills_in(log):
    """Return the failpoints at which the doctor was killed. Each begins with the kind of its step."""
    return set(log.read_text().splitlines()) if log.exists() else set()


class Failpoints:
    def __init__(self, log, seed, share):
        self._log = log
        self._seed = seed
        self._share = share
        self._step = "none"

    def reach(self, moment):
        point = f"{self._step}: {moment}"
        killed = kills_in(self._log)
        lot = random.Random(f"{self._seed} {point}").random()  # noqa: S311
        # a draw has at least one kill
        is_drawn = lot < self._share or (not killed and "record" in moment)
        if is_drawn and point not in killed:
            with self._log.open("a") as log:
                log.write(f"{point}\n")
            os.kill(os.getpid(), signal.SIGKILL)

    def install(self):
        from symphony_doctor.changes.join.context import JoinContext
        from symphony_doctor.changes.repairs.actions import procedure
        from symphony_doctor.changes.session import journal
        from symphony_doctor.changes.session.runner.runner import Runner

        run_step = Runner._run_step
        apply = Runner._apply
        execute_part = procedure.execute_step
        append = journal.Journal.append
        complete = JoinContext.complete

        async def around_step(runner, change, step):
            self._step = f"{type(step).__name__} {step.where}".strip()
            self.reach("before")
            await run_step(runner, change, step)
            self.reach("after")
            self._step = "none"

        async def before_record(runner, change, step):
            results = await apply(runner, change, step)
            self.reach("before its record")
            return results

        async def around_part(part, *arguments):
            name = f"{type(part).__name__} {part.node or ''} {os.path.basename(getattr(part, 'path', '') or '')}"  # noqa: PTH119
            self.reach(f"before {name}")
            await execute_part(part, *arguments)
            self.reach(f"after {name}")

        def around_entry(self_, *entries):
            progress = {journal.BEGAN, journal.DONE, journal.UNDONE, "stopping", "running the command", "starting"}
            names = [f"{entry.action} {entry.phase}" for entry in entries[:1] if entry.phase in progress]
            for name in names:
                self.reach(f"before the record {name}")
            append(self_, *entries)
            for name in names:
                self.reach(f"after the record {name}")

        def around_phase(context, phase):
            self.reach(f"before the record {phase}")
            complete(context, phase)
            self.reach(f"after the record {phase}")

        Runner._run_step = around_step
        Runner._apply = before_record
        procedure.execute_step = around_part
        journal.Journal.append = around_entry
        JoinContext.complete = around_phase


def _fail_to_replace(suffix):
    """Let the edit of some files fail, as on a disk that is full."""
    from symphony_doctor.changes.nodes import files
    from symphony_doctor.changes.nodes.shell import NodeFailed
    from symphony_doctor.remedies.scripts import UNCHANGED_STATUS

    replace = files.replace

    @functools.wraps(replace)
    async def failing(shell, path, *arguments):
        if path.endswith(suffix):
            raise NodeFailed(f"cannot write {path}", UNCHANGED_STATUS)
        await replace(shell, path, *arguments)

    files.replace = failing


if __name__ == "__main__":
    from symphony_doctor.entry import main

    _, log_file, drawn_seed, drawn_share, *doctor_arguments = sys.argv
    if (unwritable := Path(log_file).with_name("unwritable")).exists():
        _fail_to_replace(unwritable.read_text())
    Failpoints(Path(log_file), drawn_seed, float(drawn_share)).install()
    sys.argv = ["symphony-doctor", *doctor_arguments]
    sys.exit(main())
