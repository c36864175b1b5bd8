"""File system access for the readers of a node, with limits on size and time."""
