"""The Dockerfile language: its syntax, and how instructions change an image's configuration.

Pure. `agent.build.builder` builds images with it; `shoal deploy` finds the order of its builds.
"""
