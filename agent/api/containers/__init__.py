"""The routes of containers: their lifecycle, files, output and ports."""
