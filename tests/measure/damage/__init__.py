"""Random damage in the message blocks of real stores, and what `verify` makes of it."""
