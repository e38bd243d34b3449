"""Where backups are kept: places, restic repositories and their passphrases."""
