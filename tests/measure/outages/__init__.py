"""Random stops, kills, partitions and reloads on real servers, against what `timeline` reports of them."""
