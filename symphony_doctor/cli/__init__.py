"""The command line: one module for each subcommand in ``commands``, and their shared options."""
