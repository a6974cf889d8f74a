"""JSON, numbers, durations and regular expressions as Go handles them, for compatibility with Consul."""
