# Lists the pods that bootstrap the cluster when all volumes are empty, and how many nodes they wait for. Pod kvnode-0
# reads kvnode-0.toml on startup. A pod without a file, such as one added by `kubectl scale`, can only join. Changing
# the number restarts no pods, and nodes that have data ignore it. An overlay that changes `replicas` before the first
# start must update this too.
apiVersion: v1
kind: ConfigMap
metadata:
  name: kvnode-bootstrap
  labels:
    app.kubernetes.io/component: server
data:
  kvnode-0.toml: |
    bootstrap_expect = 3
  kvnode-1.toml: |
    bootstrap_expect = 3
  kvnode-2.toml: |
    bootstrap_expect = 3
