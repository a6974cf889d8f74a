apiVersion: apps/v1
kind: Deployment
metadata:
  name: notes
spec:
  replicas: 2
  selector:
    matchLabels: {app: notes}
  template:
    metadata:
      labels: {app: notes}
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: notes
          image: node:24-slim
          command: [node, /app/app.mjs]
          env:
            - {name: KVNODE_HTTP_ADDR, value: "https://kv-kvnode.kv.svc:8500"}
            - {name: KVNODE_CACERT, value: /etc/kvnode/ca/ca.crt}
            - {name: KVNODE_HTTP_TOKEN_FILE, value: /etc/kvnode/token/token}
          ports:
            - {name: http, containerPort: 8080}
          readinessProbe:
            tcpSocket: {port: http}
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: source, mountPath: /app, readOnly: true}
            - {name: ca, mountPath: /etc/kvnode/ca, readOnly: true}
            - {name: token, mountPath: /etc/kvnode/token, readOnly: true}
      volumes:
        - {name: source, configMap: {name: notes-source}}
        - {name: ca, configMap: {name: kvnode-ca}}
        - {name: token, secret: {secretName: kvnode-token}}
---
apiVersion: v1
kind: Service
metadata:
  name: notes
spec:
  selector: {app: notes}
  ports:
    - {name: http, port: 8080, targetPort: http}
