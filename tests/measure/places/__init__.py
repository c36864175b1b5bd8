"""The faults of the lab in containers and pods, compared with the same cluster read as directories."""
