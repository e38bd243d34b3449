"""Reads the files of a project's bind mounts on the user's machine, and packs them."""
