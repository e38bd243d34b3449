"""Where the services of `shoal deploy` follow Docker's lifecycle instead of Swarm's. Pure.

Swarm kills what is unhealthy, repeats what exits, and forgets what a silent node runs. Compose
files are written for Docker, which does none of that. Each module decides one rule, and the
orchestrator, the rollouts and the dispatcher only ask it. No rule changes a spec.
"""
