# The kubelet creates hostPath directories as root, and fsGroup has no effect on them. An init container therefore runs
# as root, with minimal capabilities, and changes the owner to the kvnode user.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvnode
spec:
  template:
    spec:
      initContainers:
        - name: owner
          image: kvnode
          command: [chown, "10001:10001", /data]
          securityContext:
            runAsNonRoot: false
            runAsUser: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
              add: [CHOWN]
          volumeMounts:
            - name: data
              mountPath: /data
