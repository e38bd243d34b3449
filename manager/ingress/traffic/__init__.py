"""The load on services, for canaries, autoscaling and the dashboard."""
