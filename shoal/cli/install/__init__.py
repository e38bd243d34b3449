"""Installing Shoal on a host, upgrading it, and removing it again."""
