"""Exceptions of the lab."""

from __future__ import annotations

from symphony_doctor.common.errors import DoctorError


class LabError(DoctorError):
    """The lab could not be built, changed or stopped; the text says why."""

    exit_code = 2


class PortClashError(LabError):
    """A port that was free a moment ago is taken: worth another try with others."""
