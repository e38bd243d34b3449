"""Manages this host's containers: task containers and standalone ones.

`engine.Engine` is the entry point. Images, the network and the OCI runtime are separate
packages, used through the protocols in `interfaces` and `agent.runtime`. Design:
docs/design/runtime.md.
"""
