"""Evidence from the host of a node: cgroups, pressure, and the environment of its server."""
