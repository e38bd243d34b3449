"""Surveys hosts over ssh, and installs Shoal's package on them."""
