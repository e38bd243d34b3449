"""The images that this host has: their names, blobs and unpacked layers."""
