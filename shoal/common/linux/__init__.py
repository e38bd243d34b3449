"""System calls and files."""
