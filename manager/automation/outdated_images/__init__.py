"""Finds the outdated images of apps. See docs/design/rollouts.md#image-updates."""
