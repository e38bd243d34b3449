"""The files of containers: `docker cp`, `export` and `diff`, and data outside of volumes."""
