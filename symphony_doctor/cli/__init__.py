"""The command line: entry point, shared options, inventory, discovery of nodes, and exit status."""
