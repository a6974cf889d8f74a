apiVersion: v1
kind: Service
metadata:
  name: web
  labels:
    app: web
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app: web
  ports:
    - {name: raft, port: 8300}
    - {name: http, port: 8500}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: web
spec:
  serviceName: web
  replicas: 3
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      # Only web-2 is updated. Remove `rollingUpdate` once that pod is healthy.
      partition: 2
  selector:
    matchLabels:
      app: web
  template:
    metadata:
      labels:
        app: web
    spec:
      serviceAccountName: web
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: web
          image: kvnode
          args:
            - agent
            - --node-name=$(POD_NAME)
            - --advertise=$(POD_NAME).web.$(POD_NAMESPACE).svc.cluster.local
            - --join-srv=_raft._tcp.web.$(POD_NAMESPACE).svc.cluster.local
            - --bootstrap-expect=3
            - --kubernetes-statefulset=web
            - --data-dir=/data
            - --client=0.0.0.0
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
          ports:
            - {name: http, containerPort: 8500}
            - {name: raft, containerPort: 8300}
          # Without a request, a busy host gives the pod almost no CPU time.
          resources:
            requests: {cpu: 100m}
          startupProbe:
            httpGet: {path: /health/startup, port: http}
            periodSeconds: 2
            failureThreshold: 300
          readinessProbe:
            httpGet: {path: /health/ready, port: http}
          livenessProbe:
            httpGet: {path: /health/live, port: http}
            failureThreshold: 6
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: www, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata:
        name: www
      spec:
        accessModes: [ReadWriteOnce]
        # The class of your NFS provisioner.
        storageClassName: managed-nfs-storage
        resources:
          requests:
            storage: 1Gi
---
# A pod reads spec.replicas to distinguish a scale-down from a restart. Without that, scaling down can cost the quorum.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: web
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: web
rules:
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [web], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: web
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: web}
subjects:
  - {kind: ServiceAccount, name: web}
