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
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: node
          image: kvnode
          args:
            - agent
            - --data-dir=/data
            - --client=0.0.0.0
            - --bootstrap
            # Use a ConfigMap value as an argument.
            - --log-format=$(LOG_FORMAT)
            # Use ConfigMap entries as configuration files. They are loaded in name order.
            - --config-file=/etc/kvnode
          env:
            - name: LOG_FORMAT
              valueFrom: {configMapKeyRef: {name: node-literals, key: log-format}}
            # Use a ConfigMap value as an environment variable. It overrides files, and flags override it.
            - name: KVNODE_DATACENTER
              valueFrom: {configMapKeyRef: {name: node-literals, key: datacenter}}
          ports:
            - {name: http, containerPort: 8500}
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
