key_prefix "helm-test/" { policy = "write" }
key_prefix "load-test/" { policy = "write" }
agent_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }
operator = "write"
