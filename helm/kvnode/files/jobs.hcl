key_prefix "helm-test/" { policy = "write" }
key_prefix "load-test/" { policy = "write" }
node_prefix "" { policy = "read" }
operator = "write"
