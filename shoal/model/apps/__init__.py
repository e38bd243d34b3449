"""Apps: their names, versions, placement and other stored records."""
