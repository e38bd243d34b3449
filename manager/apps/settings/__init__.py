"""Variables and secrets that survive a deploy. See docs/design/settings.md."""
