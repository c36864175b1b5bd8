"""The protection of all output: secrets are masked, and each output is searched for those that the run has read."""
