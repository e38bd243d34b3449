"""The leader's control loop and its table of deciders. See docs/design/control-loop.md."""
