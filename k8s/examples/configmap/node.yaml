apiVersion: v1
kind: Service
metadata:
  name: config
spec:
  selector:
    app: config
  ports:
    - {name: http, port: 8500}
---
apiVersion: v1
kind: Service
metadata:
  name: config-peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app: config
  ports:
    - {name: raft, port: 8300}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: config
spec:
  serviceName: config
  replicas: 1
  selector:
    matchLabels:
      app: config
  template:
    metadata:
      labels:
        app: config
    spec:
      serviceAccountName: config
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: node
          image: kvnode
          args:
            - agent
            - --node-name=$(POD_NAME)
            - --advertise=$(PODIP)
            - --join-srv=_raft._tcp.config-peers.$(POD_NAMESPACE).svc.cluster.local
            - --kubernetes-statefulset=config
            - --data-dir=/data
            - --client=0.0.0.0
            - --bootstrap-expect=1
            # Use a ConfigMap value as an argument.
            - --log-format=$(LOG_FORMAT)
            # Use ConfigMap entries as configuration files. They are loaded in name order.
            - --config-file=/etc/kvnode
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: PODIP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: LOG_FORMAT
              valueFrom: {configMapKeyRef: {name: node-literals, key: log-format}}
            # Use a ConfigMap value as an environment variable. It overrides files, and flags override it.
            - name: KVNODE_DATACENTER
              valueFrom: {configMapKeyRef: {name: node-literals, key: datacenter}}
          ports:
            - {name: http, containerPort: 8500}
          # Without a request, a busy host gives the pod almost no CPU time.
          resources:
            requests: {cpu: 100m}
          readinessProbe:
            httpGet: {path: /health/ready, port: http}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: settings, mountPath: /etc/kvnode, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tmp, emptyDir: {}}
        - name: settings
          configMap: {name: node-settings}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 64Mi}
---
# A pod reads spec.replicas to distinguish a scale-down from a restart. Without that, scaling down can cost the quorum.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: config
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: config
rules:
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [config], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: config
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: config}
subjects:
  - {kind: ServiceAccount, name: config}
