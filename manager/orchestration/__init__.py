"""The control loop of the leader, and the pure deciders that it runs."""
