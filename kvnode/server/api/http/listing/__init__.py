"""Builds long list responses in steps, and caches them."""
