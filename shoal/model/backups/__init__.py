"""The stored records of backups and restores."""
