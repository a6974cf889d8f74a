apiVersion: batch/v1
kind: Job
metadata:
  name: kvnode-load-test
  labels:
    app.kubernetes.io/component: load-test
spec:
  parallelism: 1
  # Do not retry a failed run, so that the failure is investigated.
  backoffLimit: 0
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        app.kubernetes.io/component: load-test
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      # Avoid the hosts of kvnode pods, where the load generator would compete with them for CPU.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: kvnode
                    app.kubernetes.io/component: server
      containers:
        - name: load
          image: kvnode
          imagePullPolicy: IfNotPresent
          args:
            - bench
            - --http-addr=http://kvnode:8500
            - --mix=put=20,get=80
            - --connections=32
            - --duration=60
            # Each pod uses its own keys, so several can run in parallel.
            - --prefix=load-test/$(POD_NAME)/
            # Check every get for lost writes, so keep gets in the mix.
            # Delete a pod during the run to test failover.
            - --verify
            - --output=json
          env:
            # This token may write the keys under load-test/. A cluster without ACLs has no such Secret.
            - name: KVNODE_HTTP_TOKEN
              valueFrom:
                secretKeyRef: {name: kvnode-acl, key: jobs, optional: true}
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
          resources:
            requests:
              cpu: 500m
              memory: 64Mi
            limits:
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
