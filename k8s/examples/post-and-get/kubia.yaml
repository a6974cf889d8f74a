apiVersion: v1
kind: Service
metadata:
  name: kubia
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app: kubia
  ports:
    - {name: raft, port: 8300}
    - {name: http, port: 80, targetPort: 8080}
---
apiVersion: v1
kind: Service
metadata:
  name: kubia-public
spec:
  selector:
    app: kubia
  ports:
    # A single unnamed port, so that the proxy URL (services/kubia-public/proxy) needs no port name.
    - {port: 80, targetPort: 8080}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kubia
spec:
  serviceName: kubia
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app: kubia
  template:
    metadata:
      labels:
        app: kubia
    spec:
      serviceAccountName: kubia
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: kubia
          image: kvnode
          args:
            - agent
            - --node-name=$(POD_NAME)
            - --advertise=$(POD_NAME).kubia.$(POD_NAMESPACE).svc.cluster.local
            - --join-srv=_raft._tcp.kubia.$(POD_NAMESPACE).svc.cluster.local
            - --bootstrap-expect=3
            - --kubernetes-statefulset=kubia
            - --data-dir=/var/data
            - --client=0.0.0.0
            - --http-port=8080
            - --root-key=note
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
          ports:
            # Listed first, because the API server's pod proxy uses the first port.
            - {name: http, containerPort: 8080}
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
            periodSeconds: 3
          livenessProbe:
            httpGet: {path: /health/live, port: http}
            failureThreshold: 6
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/data}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 1Mi
---
# A pod reads spec.replicas to distinguish a scale-down from a restart. Without that, scaling down can cost the quorum.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: kubia
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: kubia
rules:
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [kubia], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: kubia
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: kubia}
subjects:
  - {kind: ServiceAccount, name: kubia}
