"""What users set: the backup schedule, its destination and its passphrase."""
