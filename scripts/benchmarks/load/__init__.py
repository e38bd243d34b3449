"""The clients, servers and simulated agents that benchmarks put a cluster under load with."""
