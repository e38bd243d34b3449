"""Volume and log plugins by Docker's protocol; see docs/design/plugins.md."""
