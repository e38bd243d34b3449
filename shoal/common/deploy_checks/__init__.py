"""The last step of a deploy: checks the ingress, certificates, and that services respond.

The stored rollout runs it. A request or the CLI does only if no rollout has.
"""
