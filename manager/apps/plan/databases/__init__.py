"""Checks that the images of a plan can open the files of their databases."""
