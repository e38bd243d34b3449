"""Policies by which an app's services behave as in Docker instead of as in Swarm. Pure.

Swarm kills what is unhealthy, repeats what exits, and forgets what a silent node runs. Compose
files are written for Docker, which does none of that. Each module decides one policy, and the
orchestrator, the rollouts and the dispatcher only ask it. No policy changes a spec.
"""
