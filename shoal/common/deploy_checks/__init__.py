"""The last step of a deploy: checks the ingress, certificates, and that services respond.

The stored rollout runs it. A request does only if no rollout has.
"""
