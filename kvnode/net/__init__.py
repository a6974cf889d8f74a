"""Addresses, socket options, retry backoff and other network helpers that several packages share."""
