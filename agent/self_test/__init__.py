"""The self-test: proves that this host runs containers. See docs/design/self-test.md."""
