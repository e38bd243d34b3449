"""What benchmarks share: sandboxes, baselines, earlier releases, and measuring."""
