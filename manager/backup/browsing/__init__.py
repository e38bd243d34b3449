"""Lists and reads single files in the backups of volumes."""
