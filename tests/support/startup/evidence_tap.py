"""Saves what each process of the doctor observes during a live test. tests/support/evidence.py reads it.

A bundle that is collected after a failure is too late for a state that lasted a second.
Nothing is imported before it is needed: tests assert which modules the doctor loads.
"""

# ruff: noqa: PTH104, PTH123 - pathlib would be one more module
import os
import sys
import time

VARIABLE = "SYMPHONY_DOCTOR_TESTS_EVIDENCE"
"""Names the folder for the files. Without it, nothing is saved."""

REPORT_VARIABLE = "SYMPHONY_DOCTOR_TESTS_REPORT"
"""Names a file for the JSON of the last report that the doctor has written, in whatever format."""


def _save(kind: str, value: object) -> None:
    if VARIABLE not in os.environ:
        return
    import contextlib
    import pickle

    path = f"{os.environ[VARIABLE]}/{time.monotonic_ns():020}-{os.getpid()}"
    # tests also run the doctor as other users, and kill it at any moment
    with contextlib.suppress(OSError):
        with open(path, "wb") as file:
            pickle.dump(value, file)
        os.rename(path, f"{path}.{kind}")


def _sample(_cluster, seen) -> None:
    _save("sample", seen)


def _report(report, *_, later=None, **_options) -> None:
    findings = [(each.code, each.severity.word, each.finding.nodes, each.id, each.cause) for each in report.findings]
    _save("report", (findings, later is not None))


def _written(_result, report, *_, **_options) -> None:
    if REPORT_VARIABLE not in os.environ:
        return
    from symphony_doctor.diagnosis.engine.summarise import summarise
    from symphony_doctor.output.reports.json_v1 import to_json

    with open(os.environ[REPORT_VARIABLE], "w") as file:
        file.write(to_json(summarise(report)))


def _lab(root, _wanted) -> None:
    _save("lab", root)


_TAPS = {
    "symphony_doctor.workflows.gather": ("cluster_of", _sample),
    "symphony_doctor.diagnosis.engine.diagnose": ("report_of", _report),
    "symphony_doctor.workflows.diagnose": ("write", _written),
    "symphony_doctor.lab.preparation": ("prepare", _lab),
}
"""By module: a function, and the listener that gets its result and its arguments."""


def _tap(module) -> None:
    import functools

    name, listener = _TAPS[module.__name__]
    function = getattr(module, name)

    @functools.wraps(function)
    def tapped(*arguments, **options):
        result = function(*arguments, **options)
        listener(result, *arguments, **options)
        return result

    setattr(module, name, tapped)


class _Finder:
    """Taps a module as soon as it is loaded, before another one can import its function."""

    def find_spec(self, name, path, _target=None):
        if name not in _TAPS:
            return None
        from importlib.machinery import PathFinder

        spec = PathFinder.find_spec(name, path)
        execute = spec.loader.exec_module
        spec.loader.exec_module = lambda module: (execute(module), _tap(module))
        return spec


def install() -> None:
    """Tap this process, once. Call it before the doctor is imported."""
    if not any(type(each).__module__.endswith("evidence_tap") for each in sys.meta_path):
        sys.meta_path.insert(0, _Finder())
