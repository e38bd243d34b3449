"""`shoal volume`: lists, removes, copies, moves and replicates the volumes of all nodes."""
