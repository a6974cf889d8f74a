apiVersion: v1
data:
  access.json: "{\n  \"Policies\": [\n    {\n      \"Description\": \"For helm test, the load test and scaling down\",\n      \"Name\":
    \"kvnode-jobs\",\n      \"Rules\": \"key_prefix \\\"helm-test/\\\" { policy = \\\"write\\\" }\\nkey_prefix \\\"load-test/\\\"
    { policy = \\\"write\\\" }\\nnode_prefix \\\"\\\" { policy = \\\"read\\\" }\\noperator = \\\"write\\\"\\n\"\n    },\n
    \   {\n      \"Description\": \"For Prometheus\",\n      \"Name\": \"kvnode-metrics\",\n      \"Rules\": \"agent_prefix
    \\\"\\\" { policy = \\\"read\\\" }\"\n    }\n  ],\n  \"Roles\": [],\n  \"Templates\": [],\n  \"Tokens\": [\n    {\n      \"Description\":
    \"kvnode-jobs\",\n      \"Policies\": [\n        {\n          \"Name\": \"kvnode-jobs\"\n        }\n      ],\n      \"SecretID\":
    \"@/etc/kvnode/acl/jobs\"\n    },\n    {\n      \"Description\": \"kvnode-metrics\",\n      \"Policies\": [\n        {\n
    \         \"Name\": \"kvnode-metrics\"\n        }\n      ],\n      \"SecretID\": \"@/etc/kvnode/acl/metrics\"\n    }\n
    \ ]\n}\n"
  application-policy.json: "{\n  \"DefaultRules\": \"key_prefix \\\"\\\" { policy = \\\"write\\\" }\\nsession_prefix \\\"\\\"
    { policy = \\\"write\\\" }\\nservice_prefix \\\"\\\" { policy = \\\"write\\\" }\\nnode_prefix \\\"\\\" { policy = \\\"read\\\"
    }\\n\",\n  \"Rules\": null\n}\n"
  applications.json: "{\n  \"Tokens\": [\n    {\n      \"Description\": \"kvnode-applications\",\n      \"Policies\": [\n
    \       {\n          \"Name\": \"kvnode-applications-managed-by-helm\"\n        }\n      ],\n      \"SecretID\": \"@/etc/kvnode/application/token\"\n
    \   }\n  ]\n}\n"
kind: ConfigMap
metadata:
  labels:
    app.kubernetes.io/component: acl
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-acl
  namespace: default
---
apiVersion: v1
data:
  kvnode-0.toml: 'bootstrap_expect = 3

    '
  kvnode-1.toml: 'bootstrap_expect = 3

    '
  kvnode-2.toml: 'bootstrap_expect = 3

    '
kind: ConfigMap
metadata:
  annotations:
    kvnode/health-checks: automatic
    kvnode/peer-secret: automatic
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
kind: CronJob
metadata:
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-peer-secret
  namespace: default
spec:
  concurrencyPolicy: Forbid
  failedJobsHistoryLimit: 1
  jobTemplate:
    spec:
      activeDeadlineSeconds: 900
      backoffLimit: 1
      template:
        metadata:
          annotations:
            linkerd.io/inject: disabled
          labels:
            app.kubernetes.io/component: secrets
            app.kubernetes.io/instance: kvnode
            app.kubernetes.io/name: kvnode
            sidecar.istio.io/inject: 'false'
        spec:
          automountServiceAccountToken: false
          containers:
          - args:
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
                  key: management
                  name: kvnode-acl
            image: kvnode:0.1.0
            imagePullPolicy: IfNotPresent
            name: peer-secret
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
            - mountPath: /var/run/secrets/kubernetes.io/serviceaccount
              name: api-access
              readOnly: true
          enableServiceLinks: false
          restartPolicy: Never
          securityContext:
            runAsGroup: 10001
            runAsNonRoot: true
            runAsUser: 10001
            seccompProfile:
              type: RuntimeDefault
          serviceAccountName: kvnode-peer-secret
          volumes:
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
  schedule: 41 * * * *
  successfulJobsHistoryLimit: 1
---
apiVersion: batch/v1
kind: Job
metadata:
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: '5'
  labels:
    app.kubernetes.io/component: acl
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-acl
  namespace: default
spec:
  activeDeadlineSeconds: 900
  backoffLimit: 8
  template:
    metadata:
      annotations:
        linkerd.io/inject: disabled
      labels:
        app.kubernetes.io/component: acl
        app.kubernetes.io/instance: kvnode
        app.kubernetes.io/name: kvnode
        sidecar.istio.io/inject: 'false'
    spec:
      automountServiceAccountToken: false
      containers:
      - command:
        - sh
        - -euc
        - "apply_application_token() {\n  kvnode kubernetes apply-application-policy --policy=kvnode-applications-managed-by-helm
          --file=/etc/kvnode/access/application-policy.json\n  kvnode acl apply --owner=helm/applications --force --prune
          --keep-restored /etc/kvnode/access/applications.json\n}\n# Data that has the chart's ACLs without this token gets
          it only on request.\npolicies=$(kvnode acl policy list --output json)\ncase $policies in\n  *'[managed by helm/application-policy]'*)
          apply_application_token ;;\n  *'[managed by helm]'*) echo \"no token for applications; acl.applicationToken.enabled=true
          adds one\" ;;\n  *) apply_application_token ;;\nesac\nexec kvnode acl apply --owner=helm --force --prune --keep-restored
          /etc/kvnode/access/access.json\n"
        env:
        - name: CONSUL_HTTP_ADDR
          value: http://kvnode:8500
        - name: CONSUL_HTTP_TOKEN
          valueFrom:
            secretKeyRef:
              key: management
              name: kvnode-acl
        image: kvnode:0.1.0
        imagePullPolicy: IfNotPresent
        name: acl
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
        - mountPath: /etc/kvnode/access
          name: access
          readOnly: true
        - mountPath: /etc/kvnode/acl
          name: tokens
          readOnly: true
        - mountPath: /etc/kvnode/application
          name: application-token
          readOnly: true
      enableServiceLinks: false
      restartPolicy: Never
      securityContext:
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      volumes:
      - configMap:
          name: kvnode-acl
        name: access
      - name: tokens
        secret:
          items:
          - key: jobs
            path: jobs
          - key: metrics
            path: metrics
          secretName: kvnode-acl
      - name: application-token
        secret:
          secretName: kvnode-app-token
---
apiVersion: batch/v1
kind: Job
metadata:
  annotations:
    helm.sh/hook: post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: '4'
  labels:
    app.kubernetes.io/component: acl
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-acl-rollback
  namespace: default
spec:
  activeDeadlineSeconds: 900
  backoffLimit: 8
  template:
    metadata:
      annotations:
        linkerd.io/inject: disabled
      labels:
        app.kubernetes.io/component: acl
        app.kubernetes.io/instance: kvnode
        app.kubernetes.io/name: kvnode
        sidecar.istio.io/inject: 'false'
    spec:
      automountServiceAccountToken: false
      containers:
      - command:
        - sh
        - -euc
        - 'exec kvnode kubernetes apply-application-policy --policy=kvnode-applications-managed-by-helm --rollback

          '
        env:
        - name: CONSUL_HTTP_ADDR
          value: http://kvnode:8500
        - name: CONSUL_HTTP_TOKEN
          valueFrom:
            secretKeyRef:
              key: management
              name: kvnode-acl
        image: kvnode:0.1.0
        imagePullPolicy: IfNotPresent
        name: acl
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
        - mountPath: /etc/kvnode/access
          name: access
          readOnly: true
        - mountPath: /etc/kvnode/acl
          name: tokens
          readOnly: true
        - mountPath: /etc/kvnode/application
          name: application-token
          readOnly: true
      enableServiceLinks: false
      restartPolicy: Never
      securityContext:
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      volumes:
      - configMap:
          name: kvnode-acl
        name: access
      - name: tokens
        secret:
          items:
          - key: jobs
            path: jobs
          - key: metrics
            path: metrics
          secretName: kvnode-acl
      - name: application-token
        secret:
          secretName: kvnode-app-token
---
apiVersion: batch/v1
kind: Job
metadata:
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
    helm.sh/hook-weight: '-10'
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-secrets
  namespace: default
spec:
  activeDeadlineSeconds: 300
  backoffLimit: 5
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
        app.kubernetes.io/component: secrets
        app.kubernetes.io/instance: kvnode
        app.kubernetes.io/name: kvnode
        sidecar.istio.io/inject: 'false'
    spec:
      automountServiceAccountToken: false
      containers:
      - args:
        - kubernetes
        - ensure-secrets
        - --statefulset=kvnode
        - --peer-secret=kvnode-peer-secret
        - --peer-secret-key=secret
        - "--lockout-error=This release has pods or volumes whose clients may have no token, and its new default would deny
          them. Choose one:\n  deny them now, or keep the ACLs that the data has: --set acl.enabled=true (kustomize: components/acl-deny)\n
          \ allow them until they have a token: --set acl.enabled=true --set acl.defaultPolicy=warn (kustomize: components/acl-warn)\n
          \ keep the store open: --set acl.enabled=false (kustomize: components/acl-disabled)\nAfter a failed helm install,
          run helm uninstall first.\nSee \"Upgrade a release without ACLs\" in docs/operations/kubernetes/acls.md."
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
        image: kvnode:0.1.0
        imagePullPolicy: IfNotPresent
        name: secrets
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
        - mountPath: /var/run/secrets/kubernetes.io/serviceaccount
          name: api-access
          readOnly: true
      - args:
        - kubernetes
        - ensure-secrets
        - --token-secret=kvnode-app-token
        - --token-key=token
        image: kvnode:0.1.0
        imagePullPolicy: IfNotPresent
        name: application-token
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
        - mountPath: /var/run/secrets/kubernetes.io/serviceaccount
          name: api-access
          readOnly: true
      enableServiceLinks: false
      restartPolicy: Never
      securityContext:
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: kvnode-secrets
      volumes:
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
---
apiVersion: batch/v1
kind: Job
metadata:
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
    helm.sh/hook-weight: '-15'
  labels:
    app.kubernetes.io/component: upgrade-check
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-upgrade-check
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
        kvnode/node: '{"args":["--node-name=$(POD_NAME)","--advertise=$(POD_NAME).kvnode-headless.$(POD_NAMESPACE).svc.cluster.local","--join-srv=_raft._tcp.kvnode-headless.$(POD_NAMESPACE).svc.cluster.local","--data-dir=/data","--bind=0.0.0.0","--client=0.0.0.0","--http-port=8500","--peer-port=8300","--config-file=/etc/kvnode/bootstrap/$(POD_NAME).toml","--kubernetes-statefulset=kvnode","--majority-wait-s=30","--peer-secret-file=/etc/kvnode/peer-secret/secret","--acl-enabled","--acl-default-policy=deny","--acl-protect-sessions"],"env":[{"name":"POD_NAME","value":"kvnode-0"},{"name":"POD_NAMESPACE","value":"default"},{"name":"KVNODE_CLEAR_COPY_MARKER","value":""},{"name":"KVNODE_ACL_INITIAL_MANAGEMENT","value":"00000000-0000-4000-8000-000000000001"},{"name":"CONSUL_HTTP_TOKEN","valueFrom":{"secretKeyRef":{"key":"management","name":"kvnode-acl"}}},{"name":"KVNODE_CLUSTER_HOSTS","value":"kvnode.$(POD_NAMESPACE).svc.cluster.local,kvnode-headless.$(POD_NAMESPACE).svc.cluster.local"}],"hasHiddenSettings":false}'
        kvnode/release: '{"checks_level":true,"checks_version":true,"data_dir":"/data","deployed_image":"","fullname":"kvnode","headless_services":["kvnode-headless.default.svc.cluster.local.","kvnode-read-headless.default.svc.cluster.local."],"is_ephemeral":false,"name":"kvnode","namespace":"default","port":8500,"replicas":3}'
        kvnode/settings: '{}'
        linkerd.io/inject: disabled
      labels:
        app.kubernetes.io/component: upgrade-check
        app.kubernetes.io/instance: kvnode
        app.kubernetes.io/name: kvnode
        sidecar.istio.io/inject: 'false'
    spec:
      automountServiceAccountToken: false
      containers:
      - command:
        - sh
        - -c
        - "kvnode operator upgrade check --helm-release \"$0\"\ncase $? in\n  0) exit 0 ;;\n  1) ;;\n  2) kvnode operator
          upgrade check --help >/dev/null 2>&1 ||\n    echo \"The image is older than the chart. Change or remove image.tag
          and image.digest, or use its own chart.\" ;;\n  *) exit 1 ;;\nesac\necho \"No pod was changed. If Helm now reports
          pending-rollback, roll back to the newer revision.\"\nexit 3\n"
        - /etc/kvnode/settings
        env:
        - name: CONSUL_HTTP_TOKEN
          valueFrom:
            secretKeyRef:
              key: jobs
              name: kvnode-acl
              optional: true
        image: kvnode:0.1.0
        imagePullPolicy: IfNotPresent
        name: upgrade-check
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
        - mountPath: /etc/kvnode/settings
          name: kvnode-checked
          readOnly: true
      enableServiceLinks: false
      restartPolicy: Never
      securityContext:
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      volumes:
      - downwardAPI:
          items:
          - fieldRef:
              fieldPath: metadata.annotations['kvnode/node']
            path: node
          - fieldRef:
              fieldPath: metadata.annotations['kvnode/settings']
            path: settings.json
          - fieldRef:
              fieldPath: metadata.annotations['kvnode/release']
            path: release
        name: kvnode-checked
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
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
  egress:
  - ports:
    - port: 8300
      protocol: TCP
    - port: 8500
      protocol: TCP
    to:
    - podSelector:
        matchLabels:
          app.kubernetes.io/component: server
          app.kubernetes.io/instance: kvnode
          app.kubernetes.io/name: kvnode
  - ports:
    - port: 53
      protocol: UDP
    - port: 53
      protocol: TCP
  - ports:
    - port: 443
      protocol: TCP
    - port: 6443
      protocol: TCP
    - port: 8443
      protocol: TCP
    - port: 16443
      protocol: TCP
  - to:
    - namespaceSelector: {}
  ingress:
  - from:
    - podSelector:
        matchLabels:
          app.kubernetes.io/component: server
          app.kubernetes.io/instance: kvnode
          app.kubernetes.io/name: kvnode
    ports:
    - port: 8300
      protocol: TCP
  - ports:
    - port: 8500
      protocol: TCP
  podSelector:
    matchLabels:
      app.kubernetes.io/component: server
      app.kubernetes.io/instance: kvnode
      app.kubernetes.io/name: kvnode
  policyTypes:
  - Ingress
  - Egress
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  labels:
    app.kubernetes.io/component: jobs
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-jobs
  namespace: default
spec:
  egress:
  - {}
  podSelector:
    matchExpressions:
    - key: app.kubernetes.io/component
      operator: In
      values:
      - acl
      - backup
      - restore
      - scale
      - secrets
      - test
      - upgrade-check
      - version-check
    matchLabels:
      app.kubernetes.io/instance: kvnode
      app.kubernetes.io/name: kvnode
  policyTypes:
  - Ingress
  - Egress
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: '-20'
  labels:
    app.kubernetes.io/component: jobs
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-jobs-hook
  namespace: default
spec:
  egress:
  - {}
  podSelector:
    matchExpressions:
    - key: app.kubernetes.io/component
      operator: In
      values:
      - acl
      - backup
      - restore
      - scale
      - secrets
      - test
      - upgrade-check
      - version-check
    matchLabels:
      app.kubernetes.io/instance: kvnode
      app.kubernetes.io/name: kvnode
  policyTypes:
  - Ingress
  - Egress
---
apiVersion: v1
kind: Pod
metadata:
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
    linkerd.io/inject: disabled
  labels:
    app.kubernetes.io/component: test
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
    sidecar.istio.io/inject: 'false'
  name: kvnode-test
  namespace: default
spec:
  activeDeadlineSeconds: 300
  automountServiceAccountToken: false
  containers:
  - command:
    - sh
    - -euc
    - "# Write a key, read it from every pod, transfer leadership and read it again. The pod spec sets the upper-case variables.\nkey=helm-test/$VALUE\nleader()
      { kvnode members --output json | python3 -c 'import json, sys; print(*[m[\"name\"] for m in json.load(sys.stdin) if
      m[\"leader\"]])'; }\n\n# `kubectl scale` changes the pods without a new revision, so list the members, and the pods
      in DNS that have not joined.\nlist_pods() {\n    kvnode members --output json | python3 -c '\nimport contextlib, json,
      os, re, socket, sys\nname = os.environ[\"STATEFULSET\"]\ndomain = \"{POD_DOMAIN}.{CLUSTER_DOMAIN}.\".format_map(os.environ)\npods
      = {m[\"name\"] for m in json.load(sys.stdin) if re.fullmatch(name + \"-[0-9]+\", m[\"name\"])}\nwith contextlib.suppress(socket.gaierror):\n
      \   for ordinal in range(100):\n        socket.getaddrinfo(f\"{name}-{ordinal}.{domain}\", None)\n        pods.add(f\"{name}-{ordinal}\")\nprint(*sorted(pods))'\n}\n\nread_once()
      {\n    pods=$(list_pods) && [ -n \"$pods\" ] || return\n    for pod in $pods; do\n        found=$(kvnode kv get --http-addr
      \"$POD_SCHEME://$pod.$POD_DOMAIN:$POD_PORT\" \"$key\") || return\n        [ \"$found\" = \"$VALUE\" ] || { echo \"$pod
      returned '$found'\" >&2; exit 1; }\n    done\n}\n\n# Pods may still be joining or leaving, and DNS caches their names.\nread_everywhere()
      {\n    deadline=$(($(date +%s) + 90))\n    until read_once; do\n        [ \"$(date +%s)\" -lt \"$deadline\" ] || { echo
      \"${pod:-the cluster} did not return the value\" >&2; exit 1; }\n        sleep 5\n    done\n    echo \"every pod returned
      the value: $pods\"\n}\n\nkvnode kv put \"$key\" \"$VALUE\"\nread_everywhere\nbefore=$(leader)\ncase $pods in\n*\" \"*)\n
      \   kvnode operator raft transfer-leader\n    tries=0\n    while after=$(leader) && { [ -z \"$after\" ] || [ \"$after\"
      = \"$before\" ]; }; do\n        tries=$((tries + 1))\n        [ \"$tries\" -lt 30 ] || { echo \"$before is still the
      leader\" >&2; exit 1; }\n        sleep 1\n    done\n    echo \"$before transferred leadership to $after\"\n    read_everywhere\n
      \   ;;\nesac\nkvnode kv delete \"$key\"\necho \"kvnode works\"\n"
    env:
    - name: CONSUL_HTTP_ADDR
      value: http://kvnode:8500
    - name: CONSUL_HTTP_TOKEN
      valueFrom:
        secretKeyRef:
          key: jobs
          name: kvnode-acl
    - name: STATEFULSET
      value: kvnode
    - name: POD_DOMAIN
      value: kvnode-headless.default.svc
    - name: CLUSTER_DOMAIN
      value: cluster.local
    - name: POD_SCHEME
      value: http
    - name: POD_PORT
      value: '8500'
    - name: VALUE
      valueFrom:
        fieldRef:
          fieldPath: metadata.uid
    image: kvnode:0.1.0
    imagePullPolicy: IfNotPresent
    name: test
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
apiVersion: policy/v1
kind: PodDisruptionBudget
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
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/component: server
      app.kubernetes.io/instance: kvnode
      app.kubernetes.io/name: kvnode
  unhealthyPodEvictionPolicy: IfHealthyBudget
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
kind: Role
metadata:
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-peer-secret
  namespace: default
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
kind: Role
metadata:
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: '-20'
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-secrets
  namespace: default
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
  name: kvnode
  namespace: default
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-peer-secret
  namespace: default
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: kvnode-peer-secret
subjects:
- kind: ServiceAccount
  name: kvnode-peer-secret
  namespace: default
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: '-20'
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-secrets
  namespace: default
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: kvnode-secrets
subjects:
- kind: ServiceAccount
  name: kvnode-secrets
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
apiVersion: v1
automountServiceAccountToken: false
kind: ServiceAccount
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
---
apiVersion: v1
automountServiceAccountToken: false
kind: ServiceAccount
metadata:
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-peer-secret
  namespace: default
---
apiVersion: v1
automountServiceAccountToken: false
kind: ServiceAccount
metadata:
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: '-20'
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-secrets
  namespace: default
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
  replicas: 3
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
              fieldPath: metadata.annotations['kvnode/clear-copy-marker']
        - name: KVNODE_ACL_INITIAL_MANAGEMENT
          valueFrom:
            secretKeyRef:
              key: management
              name: kvnode-acl
        - name: CONSUL_HTTP_TOKEN
          valueFrom:
            secretKeyRef:
              key: management
              name: kvnode-acl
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
        - mountPath: /etc/kvnode/peer-secret
          name: peer-secret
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
      serviceAccountName: kvnode
      terminationGracePeriodSeconds: 60
      topologySpreadConstraints:
      - labelSelector:
          matchLabels:
            app.kubernetes.io/component: server
            app.kubernetes.io/instance: kvnode
            app.kubernetes.io/name: kvnode
        maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
      - labelSelector:
          matchLabels:
            app.kubernetes.io/component: server
            app.kubernetes.io/instance: kvnode
            app.kubernetes.io/name: kvnode
        maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
      volumes:
      - emptyDir: {}
        name: kvnode-tmp
      - configMap:
          name: kvnode-bootstrap
        name: bootstrap
      - name: peer-secret
        secret:
          items:
          - key: secret
            path: secret
          secretName: kvnode-peer-secret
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
