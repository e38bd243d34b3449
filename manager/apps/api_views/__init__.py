"""What the API shows of an app."""
