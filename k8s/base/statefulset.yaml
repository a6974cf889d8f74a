apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvnode
  labels:
    app.kubernetes.io/component: server
spec:
  serviceName: kvnode-headless
  replicas: 3
  # Start all pods together. Readiness requires a quorum, so waiting for the first pod would block forever. This also
  # lets a rollback repair a failed rollout.
  podManagementPolicy: Parallel
  # With `partition: 0`, every pod that is recreated during a failed rollout would get the broken revision.
  updateStrategy:
    type: RollingUpdate
  # Otherwise a rollout restarts three pods in ten seconds, faster than a follower can catch up.
  minReadySeconds: 5
  revisionHistoryLimit: 10
  # Keep the data after a scale-down or deletion of the StatefulSet. Delete the claims manually.
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels:
      app.kubernetes.io/name: kvnode
      app.kubernetes.io/instance: kvnode
      app.kubernetes.io/component: server
  template:
    metadata:
      labels:
        app.kubernetes.io/name: kvnode
        app.kubernetes.io/instance: kvnode
        app.kubernetes.io/component: server
      annotations:
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: kvnode-tmp
    spec:
      serviceAccountName: kvnode
      automountServiceAccountToken: false
      # Otherwise the Service named kvnode would inject KVNODE_PORT and similar variables into every pod.
      enableServiceLinks: false
      # 3 s for preStop, up to 20 s for graceful shutdown (shutdown_s), 30 s to wait for another pod that is down
      # (majority_wait_s) or for removal after a scale-down (removal_timeout_s), and a margin.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      # Only preferred, so that a single-host cluster works. The production overlay makes it required.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: kvnode
              app.kubernetes.io/instance: kvnode
              app.kubernetes.io/component: server
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: kvnode
              app.kubernetes.io/instance: kvnode
              app.kubernetes.io/component: server
      containers:
        - name: kvnode
          image: kvnode
          imagePullPolicy: IfNotPresent
          args:
            - agent
            - --node-name=$(POD_NAME)
            # Advertise a DNS name, resolved on every connection, because the pod's IP changes when it is recreated.
            - --advertise=$(POD_NAME).kvnode-headless.$(POD_NAMESPACE).svc.cluster.local
            - --join-srv=_raft._tcp.kvnode-headless.$(POD_NAMESPACE).svc.cluster.local
            - --data-dir=/data
            - --bind=0.0.0.0
            - --client=0.0.0.0
            - --http-port=8500
            - --peer-port=8300
            - --config-file=/etc/kvnode/bootstrap/$(POD_NAME).toml
            # Only the API server knows whether this pod is being scaled down or just restarted.
            - --kubernetes-statefulset=kvnode
            # Delay shutdown while another pod is down and the quorum needs this one. The grace period covers it.
            - --majority-wait-s=30
            - --peer-secret-file=/etc/kvnode/peer-secret/secret
            - --acl-enabled
            - --acl-default-policy=deny
            - --acl-protect-sessions
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: KVNODE_CLEAR_COPY_MARKER
              valueFrom:
                fieldRef:
                  fieldPath: "metadata.annotations['kvnode/clear-copy-marker']"
            - name: KVNODE_ACL_INITIAL_MANAGEMENT
              valueFrom:
                secretKeyRef:
                  name: kvnode-acl
                  key: management
            # For `kubectl exec … kvnode members`.
            - name: CONSUL_HTTP_TOKEN
              valueFrom:
                secretKeyRef:
                  name: kvnode-acl
                  key: management
            # The Job in secrets.yaml sets this if the ACLs would lock out the clients of an existing cluster.
            - name: KVNODE_STARTUP_ERROR
              valueFrom:
                secretKeyRef:
                  name: kvnode-acl
                  key: startup-error
            # Services and sessions that are registered through these names or their IP addresses belong to the
            # cluster, not to the receiving pod. Add the host of any Ingress or load balancer.
            - name: KVNODE_CLUSTER_HOSTS
              value: kvnode.$(POD_NAMESPACE).svc.cluster.local,kvnode-headless.$(POD_NAMESPACE).svc.cluster.local
          # If the node cannot start, its last log line gives the cause and the fix. This shows it in `kubectl describe
          # pod`.
          terminationMessagePolicy: FallbackToLogsOnError
          ports:
            - name: http
              containerPort: 8500
              protocol: TCP
            - name: raft
              containerPort: 8300
              protocol: TCP
          # Allow ten minutes to replay a long log.
          startupProbe:
            httpGet:
              path: /health/startup
              port: http
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 300
          # Checks only that the event loop responds. A restart would not restore a quorum or repair a disk.
          livenessProbe:
            httpGet:
              path: /health/live
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Ready means caught up, with a known or only recently lost leader, so an election does not empty the Service.
          readinessProbe:
            httpGet:
              path: /health/ready?stale
              port: http
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 3
          lifecycle:
            preStop:
              # Keep serving requests until the pod has left the Service's endpoints. The built-in `sleep` action would
              # require Kubernetes 1.30.
              exec:
                command: [sleep, "3"]
          # No CPU limit, because throttling delays heartbeats and causes needless leader elections.
          resources:
            requests:
              cpu: 100m
              memory: 256Mi
            limits:
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /data
            # For commands under `kubectl exec`, such as `kvnode snapshot save -`.
            - name: kvnode-tmp
              mountPath: /tmp
            - name: bootstrap
              mountPath: /etc/kvnode/bootstrap
              readOnly: true
            - name: peer-secret
              mountPath: /etc/kvnode/peer-secret
              readOnly: true
            - name: api-access
              mountPath: /var/run/secrets/kubernetes.io/serviceaccount
              readOnly: true
      volumes:
        - name: kvnode-tmp
          emptyDir: {}
        - name: bootstrap
          configMap:
            name: kvnode-bootstrap
        - name: peer-secret
          secret:
            secretName: kvnode-peer-secret
            items:
              - key: secret
                path: secret
        # A short-lived service account token that the kubelet rotates.
        - name: api-access
          projected:
            sources:
              - serviceAccountToken:
                  path: token
                  expirationSeconds: 3600
              - configMap:
                  name: kube-root-ca.crt
                  items:
                    - key: ca.crt
                      path: ca.crt
              - downwardAPI:
                  items:
                    - path: namespace
                      fieldRef:
                        fieldPath: metadata.namespace
  volumeClaimTemplates:
    - metadata:
        name: data
        labels:
          app.kubernetes.io/name: kvnode
          app.kubernetes.io/instance: kvnode
          app.kubernetes.io/component: server
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 1Gi
