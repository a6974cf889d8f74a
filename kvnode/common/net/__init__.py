"""Addresses, socket options, retry backoff, the API's JSON types and other shared network helpers."""
