"""Restoring a backup. Start with ``plan``, which decides, and ``run``, which applies the plan."""
