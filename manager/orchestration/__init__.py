"""The leader's control loop and the pure deciders that it runs."""
