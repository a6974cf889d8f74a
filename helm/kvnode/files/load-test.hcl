node_prefix "kvnode-bench-" { policy = "write" }
service_prefix "kvnode-bench-" { policy = "write" }
session_prefix "kvnode-bench-" { policy = "write" }
