"""Finds and keeps a working endpoint for each peer of the mesh. `keeper.PathKeeper` runs it."""
