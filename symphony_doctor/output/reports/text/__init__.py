"""The report for terminals and pipes."""
