"""Decodes text files and settings as users save and type them."""
