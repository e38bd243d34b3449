"""What changes apps without a user's command: git, image updates and autoscaling."""
