apiVersion: v1
data:
  kvnode-0.toml: 'bootstrap_expect = 1

    '
kind: ConfigMap
metadata:
  labels:
    app.kubernetes.io/component: server
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-bootstrap
  namespace: default
---
apiVersion: batch/v1
kind: Job
metadata:
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
    helm.sh/hook-weight: '-15'
  labels:
    app.kubernetes.io/component: level-check
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-level-check
  namespace: default
spec:
  activeDeadlineSeconds: 240
  backoffLimit: 2
  podFailurePolicy:
    rules:
    - action: FailJob
      onExitCodes:
        operator: In
        values:
        - 3
      onPodConditions: []
  template:
    metadata:
      annotations:
        linkerd.io/inject: disabled
      labels:
        app.kubernetes.io/component: level-check
        app.kubernetes.io/instance: kvnode
        app.kubernetes.io/name: kvnode
        sidecar.istio.io/inject: 'false'
    spec:
      automountServiceAccountToken: false
      containers:
      - command:
        - python3
        - -c
        - level_check.py
        - '{"data_dir":"/data","deployed_image":"","fullname":"kvnode","headless_services":["kvnode-headless.default.svc.cluster.local.","kvnode-read-headless.default.svc.cluster.local."],"is_ephemeral":false,"name":"kvnode","namespace":"default","port":8500,"replicas":1}'
        image: kvnode:0.1.0
        imagePullPolicy: IfNotPresent
        name: level-check
        resources:
          limits:
            memory: 512Mi
          requests:
            cpu: 50m
            memory: 128Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
      enableServiceLinks: false
      restartPolicy: Never
      securityContext:
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/component: server
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode
  namespace: default
rules:
- apiGroups:
  - apps
  resourceNames:
  - kvnode
  resources:
  - statefulsets
  verbs:
  - get
- apiGroups:
  - coordination.k8s.io
  resourceNames:
  - kvnode
  resources:
  - leases
  verbs:
  - get
  - create
  - patch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/component: server
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode
  namespace: default
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: kvnode
subjects:
- kind: ServiceAccount
  name: default
  namespace: default
---
apiVersion: v1
kind: Service
metadata:
  labels:
    app.kubernetes.io/component: client
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode
  namespace: default
spec:
  ports:
  - name: http
    port: 8500
    targetPort: http
  selector:
    app.kubernetes.io/component: server
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/name: kvnode
  type: ClusterIP
---
apiVersion: v1
kind: Service
metadata:
  labels:
    app.kubernetes.io/component: peers
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-headless
  namespace: default
spec:
  clusterIP: None
  ports:
  - name: raft
    port: 8300
    targetPort: raft
  - name: http
    port: 8500
    targetPort: http
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/component: server
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/name: kvnode
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  labels:
    app.kubernetes.io/component: server
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode
  namespace: default
spec:
  minReadySeconds: 5
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  podManagementPolicy: Parallel
  replicas: 1
  revisionHistoryLimit: 10
  selector:
    matchLabels:
      app.kubernetes.io/component: server
      app.kubernetes.io/instance: kvnode
      app.kubernetes.io/name: kvnode
  serviceName: kvnode-headless
  template:
    metadata:
      annotations:
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: kvnode-tmp
      labels:
        app.kubernetes.io/component: server
        app.kubernetes.io/instance: kvnode
        app.kubernetes.io/name: kvnode
    spec:
      automountServiceAccountToken: false
      containers:
      - args:
        - agent
        - --node-name=$(POD_NAME)
        - --advertise=$(POD_NAME).kvnode-headless.$(POD_NAMESPACE).svc.cluster.local
        - --join-srv=_raft._tcp.kvnode-headless.$(POD_NAMESPACE).svc.cluster.local
        - --data-dir=/data
        - --bind=0.0.0.0
        - --client=0.0.0.0
        - --http-port=8500
        - --peer-port=8300
        - --config-file=/etc/kvnode/bootstrap/$(POD_NAME).toml
        - --kubernetes-statefulset=kvnode
        - --majority-wait-s=30
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
        - name: KVNODE_CLUSTER_HOSTS
          value: kvnode.$(POD_NAMESPACE).svc.cluster.local,kvnode-headless.$(POD_NAMESPACE).svc.cluster.local
        image: kvnode:0.1.0
        imagePullPolicy: IfNotPresent
        lifecycle:
          preStop:
            exec:
              command:
              - sleep
              - '3'
        livenessProbe:
          failureThreshold: 6
          httpGet:
            path: /health/live
            port: http
          periodSeconds: 10
          timeoutSeconds: 5
        name: kvnode
        ports:
        - containerPort: 8500
          name: http
          protocol: TCP
        - containerPort: 8300
          name: raft
          protocol: TCP
        readinessProbe:
          failureThreshold: 3
          httpGet:
            path: /health/ready?stale
            port: http
          periodSeconds: 2
          timeoutSeconds: 3
        resources:
          limits:
            memory: 1Gi
          requests:
            cpu: 100m
            memory: 256Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        startupProbe:
          failureThreshold: 300
          httpGet:
            path: /health/startup
            port: http
          periodSeconds: 2
          timeoutSeconds: 3
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /data
          name: data
        - mountPath: /tmp
          name: kvnode-tmp
        - mountPath: /etc/kvnode/bootstrap
          name: bootstrap
          readOnly: true
        - mountPath: /var/run/secrets/kubernetes.io/serviceaccount
          name: api-access
          readOnly: true
      enableServiceLinks: false
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: default
      terminationGracePeriodSeconds: 60
      volumes:
      - emptyDir: {}
        name: kvnode-tmp
      - configMap:
          name: kvnode-bootstrap
        name: bootstrap
      - name: api-access
        projected:
          sources:
          - serviceAccountToken:
              expirationSeconds: 3600
              path: token
          - configMap:
              items:
              - key: ca.crt
                path: ca.crt
              name: kube-root-ca.crt
          - downwardAPI:
              items:
              - fieldRef:
                  fieldPath: metadata.namespace
                path: namespace
  updateStrategy:
    type: RollingUpdate
  volumeClaimTemplates:
  - metadata:
      labels:
        app.kubernetes.io/component: server
        app.kubernetes.io/instance: kvnode
        app.kubernetes.io/name: kvnode
      name: data
    spec:
      accessModes:
      - ReadWriteOnce
      resources:
        requests:
          storage: 1Gi
