"""What is stored about an app: versions, their sources and outcomes, and settings."""
