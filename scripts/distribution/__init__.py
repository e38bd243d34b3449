"""Builds what is released: the wheel, and the Debian packages; run by `scripts/dist`."""
