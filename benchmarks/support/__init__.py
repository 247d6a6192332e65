"""What benchmarks share: clusters, load generators, counterparts, and result tables."""
