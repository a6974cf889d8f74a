# Removes allow-none from the peer secret, once that is safe.
# Generated from the chart: pytest -m integration tests/suites/deployment/test_manifests.py --rewrite-golden
apiVersion: batch/v1
kind: CronJob
metadata:
  name: kvnode-peer-secret
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/name: kvnode
spec:
  schedule: 41 * * * *
  concurrencyPolicy: Forbid
  successfulJobsHistoryLimit: 1
  failedJobsHistoryLimit: 1
  jobTemplate:
    spec:
      backoffLimit: 1
      activeDeadlineSeconds: 900
      template:
        metadata:
          labels:
            app.kubernetes.io/component: secrets
            app.kubernetes.io/instance: kvnode
            app.kubernetes.io/name: kvnode
            sidecar.istio.io/inject: 'false'
          annotations:
            linkerd.io/inject: disabled
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          serviceAccountName: kvnode-peer-secret
          securityContext:
            runAsGroup: 10001
            runAsNonRoot: true
            runAsUser: 10001
            seccompProfile:
              type: RuntimeDefault
          containers:
          - name: peer-secret
            image: kvnode
            imagePullPolicy: IfNotPresent
            args:
            - kubernetes
            - require-peer-secret
            - --peer-secret=kvnode-peer-secret
            - --peer-secret-key=secret
            env:
            - name: CONSUL_HTTP_ADDR
              value: http://kvnode:8500
            - name: CONSUL_HTTP_TOKEN
              valueFrom:
                secretKeyRef:
                  name: kvnode-acl
                  key: management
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
            volumeMounts:
            - name: api-access
              mountPath: /var/run/secrets/kubernetes.io/serviceaccount
              readOnly: true
          volumes:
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
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: kvnode-peer-secret
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/name: kvnode
rules:
- apiGroups:
  - ''
  resourceNames:
  - kvnode-peer-secret
  resources:
  - secrets
  verbs:
  - get
  - patch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: kvnode-peer-secret
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/name: kvnode
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: kvnode-peer-secret
subjects:
- kind: ServiceAccount
  name: kvnode-peer-secret
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: kvnode-peer-secret
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/name: kvnode
automountServiceAccountToken: false
