# Generates the tokens and the peer secret, and stops ACLs that would lock clients out.
# Generated from the chart: pytest -m integration tests/suites/deployment/test_manifests.py --rewrite-golden
apiVersion: batch/v1
kind: Job
metadata:
  name: kvnode-secrets
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/name: kvnode
spec:
  backoffLimit: 5
  podFailurePolicy:
    rules:
    - action: FailJob
      onExitCodes:
        operator: In
        values:
        - 3
      onPodConditions: []
  activeDeadlineSeconds: 300
  ttlSecondsAfterFinished: 0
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
      serviceAccountName: kvnode-secrets
      securityContext:
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
      - name: secrets
        image: kvnode
        imagePullPolicy: IfNotPresent
        args:
        - kubernetes
        - ensure-secrets
        - --statefulset=kvnode
        - --peer-secret=kvnode-peer-secret
        - --peer-secret-key=secret
        - |-
          --lockout-error=This release has pods or volumes whose clients may have no token, and its new default would deny them. Choose one:
            deny them now, or keep the ACLs that the data has: --set acl.enabled=true (kustomize: components/acl-deny)
            allow them until they have a token: --set acl.enabled=true --set acl.defaultPolicy=warn (kustomize: components/acl-warn)
            keep the store open: --set acl.enabled=false (kustomize: components/acl-disabled)
          After a failed helm install, run helm uninstall first.
          See "Upgrade a release without ACLs" in docs/operations/kubernetes/acls.md.
        - --token-secret=kvnode-acl
        - --token-key=management
        - --token-key=jobs
        - --token-key=metrics
        env:
        - name: KVNODE_ACL_POLICY
          value: kvnode-acl/deny
        - name: KVNODE_CLAIM
          value: data-kvnode-0
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
        - name: JOB_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.labels['batch.kubernetes.io/job-name']
        - name: JOB_UID
          valueFrom:
            fieldRef:
              fieldPath: metadata.labels['batch.kubernetes.io/controller-uid']
        - name: KVNODE_TEMPORARY_BINDING
          value: kvnode-secrets/$(JOB_NAME)/$(JOB_UID)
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
      - name: application-token
        image: kvnode
        imagePullPolicy: IfNotPresent
        args:
        - kubernetes
        - ensure-secrets
        - --token-secret=kvnode-app-token
        - --token-key=token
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
  name: kvnode-secrets
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/name: kvnode
rules:
- apiGroups:
  - ''
  resources:
  - secrets
  verbs:
  - create
- apiGroups:
  - ''
  resourceNames:
  - kvnode-acl
  - kvnode-peer-secret
  - kvnode-app-token
  resources:
  - secrets
  verbs:
  - get
  - patch
- apiGroups:
  - rbac.authorization.k8s.io
  resourceNames:
  - kvnode-secrets
  resources:
  - rolebindings
  verbs:
  - patch
  - delete
- apiGroups:
  - apps
  resourceNames:
  - kvnode
  resources:
  - statefulsets
  verbs:
  - get
- apiGroups:
  - apps
  resources:
  - controllerrevisions
  verbs:
  - list
- apiGroups:
  - ''
  resourceNames:
  - kvnode-0
  resources:
  - pods
  verbs:
  - get
- apiGroups:
  - ''
  resources:
  - persistentvolumeclaims
  verbs:
  - get
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: kvnode-secrets
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/name: kvnode
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: kvnode-secrets
subjects:
- kind: ServiceAccount
  name: kvnode-secrets
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: kvnode-secrets
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/name: kvnode
automountServiceAccountToken: false
