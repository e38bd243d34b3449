"""Downloads an image from its registry, and shares the download with other nodes."""
