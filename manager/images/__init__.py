"""Which nodes have an image, and copies of images that no registry has."""
