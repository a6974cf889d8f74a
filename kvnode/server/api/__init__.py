"""The interfaces that a node offers to its clients: HTTP, DNS and the web UI, with ACLs and backups."""
