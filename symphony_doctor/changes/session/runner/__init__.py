"""Runs the steps of every plan: records them, shows their progress, and goes back after a failure."""
