"""Decisions on whether a change to a cluster is safe. They read evidence, and do no input or output."""
