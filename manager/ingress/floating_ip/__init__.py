"""The floating IP; see docs/design/floating-ip.md."""
