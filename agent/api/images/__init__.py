"""The routes of images: listing, pull, push, commit, and sharing between nodes."""
