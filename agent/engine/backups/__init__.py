"""The scheduled backups of volumes, as far as they need containers: dumps and restores."""
