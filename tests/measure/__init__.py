"""Programs that measure the doctor on real clusters, each with a few tests of its own."""
