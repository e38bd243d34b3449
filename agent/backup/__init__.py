"""This host's part in backups: restoring a cluster, and archives of volumes."""
