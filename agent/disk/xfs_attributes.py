"""The extended attributes that XFS adds to a file by itself."""

ACL_ALIASES = ("trusted.SGI_ACL_FILE", "trusted.SGI_ACL_DEFAULT")
"""XFS shows each ACL under one of these names too. Removing that attribute removes the ACL."""
