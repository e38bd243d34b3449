"""The Dockerfile language: its syntax, and how instructions change an image's configuration.

Pure. `agent.build.builder` uses it to build images, and `shoal deploy` to order its builds.
"""
