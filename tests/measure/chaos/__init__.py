"""Random faults on real clusters, by seed: what the doctor says of them is judged and counted."""
