"""Runs keepalived for the floating IP; see docs/design/floating-ip.md."""
