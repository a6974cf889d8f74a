"""JSON, numbers, durations and regular expressions as Go handles them, and Consul's scopes."""
