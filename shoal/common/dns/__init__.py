"""The DNS server for containers, which the agent runs, and the supervisor in its absence."""
