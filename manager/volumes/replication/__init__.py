"""What users see of replicated volumes, and what they can ask for. Pure.

The leader's deciders, which carry the requests out, are in `manager.orchestration.replication`.
"""
