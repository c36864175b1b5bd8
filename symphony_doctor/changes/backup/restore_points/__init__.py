"""Turns the stream directories of restore points into a backup, which the restore can load."""
