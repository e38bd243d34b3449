"""`shoal node`: adds, lists, drains, promotes, repairs and removes nodes."""
