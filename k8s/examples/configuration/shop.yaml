apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
spec:
  selector:
    matchLabels:
      app: shop
  template:
    metadata:
      labels:
        app: shop
    spec:
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        - name: files-first
          image: kvnode
          args: [sync, --once, shop/files/, /etc/shop]
          env: &store
            - {name: KVNODE_HTTP_ADDR, value: "http://kvnode:8500"}
            - name: KVNODE_HTTP_TOKEN
              valueFrom:
                secretKeyRef: {name: kvnode-app-token, key: token}
          securityContext: &restricted
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts: &files
            - {name: files, mountPath: /etc/shop}
      containers:
        - name: files
          image: kvnode
          args: [sync, shop/files/, /etc/shop]
          env: *store
          securityContext: *restricted
          volumeMounts: *files
        # An application image that does not include kvnode can use the files, but not `kvnode exec`.
        - name: shop
          image: kvnode
          args:
            - exec
            - --watch
            - shop/env/
            - --
            - sh
            - -c
            - 'while sleep 5; do echo "$COLOUR: $(cat /etc/shop/motd)"; done'
          env: *store
          securityContext: *restricted
          volumeMounts: *files
      volumes:
        - name: files
          emptyDir: {}
