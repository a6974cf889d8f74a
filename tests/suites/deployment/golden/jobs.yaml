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
  application-policy.json: "{\n  \"Policies\": [\n    {\n      \"Description\": \"For applications\",\n      \"Name\": \"kvnode-applications-managed-by-helm\",\n
    \     \"Rules\": \"key_prefix \\\"\\\" { policy = \\\"write\\\" }\\nsession_prefix \\\"\\\" { policy = \\\"write\\\" }\\nservice_prefix
    \\\"\\\" { policy = \\\"write\\\" }\\nnode_prefix \\\"\\\" { policy = \\\"read\\\" }\\n\"\n    }\n  ]\n}\n"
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
    cost: '7'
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
    kvnode/peer-secret: automatic
  labels:
    app.kubernetes.io/component: server
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    cost: '7'
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-bootstrap
  namespace: default
---
apiVersion: batch/v1
kind: CronJob
metadata:
  annotations:
    argocd.argoproj.io/sync-wave: '1'
  labels:
    app.kubernetes.io/component: backup
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    cost: '7'
    helm.sh/chart: kvnode-0.1.0
    team: stores
  name: kvnode-backup
  namespace: default
spec:
  concurrencyPolicy: Forbid
  failedJobsHistoryLimit: 2
  jobTemplate:
    spec:
      activeDeadlineSeconds: 3600
      backoffLimit: 3
      template:
        metadata:
          annotations:
            example.com/why: backup
            linkerd.io/inject: disabled
          labels:
            app.kubernetes.io/component: backup
            app.kubernetes.io/instance: kvnode
            app.kubernetes.io/name: kvnode
            cost: '7'
            sidecar.istio.io/inject: 'true'
        spec:
          automountServiceAccountToken: false
          containers:
          - args:
            - copy
            - /backup
            - s3:bucket
            image: rclone
            name: upload
            resources:
              limits:
                cpu: 500m
                memory: 1Gi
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
            - mountPath: /backup
              name: backup
              readOnly: true
          enableServiceLinks: false
          initContainers:
          - command:
            - sh
            - -euc
            - "# Save a snapshot, check it, then delete old snapshots. Nothing is deleted if the save or the check fails.\nif
              [ -n \"${S3_CA_CERT:-}\" ]; then\n    AWS_CA_BUNDLE=$(mktemp) && export AWS_CA_BUNDLE && printf '%s\\n' \"$S3_CA_CERT\"
              > \"$AWS_CA_BUNDLE\"\nfi\nif [ -n \"${RECIPIENTS:-}\" ]; then\n    recipients=$(mktemp)\n    printf '%s\\n'
              \"$RECIPIENTS\" > \"$recipients\"\n    set -- --recipients-file \"$recipients\"\nfi\nif [ -n \"${S3_URL:-}\"
              ]; then\n    exec kvnode snapshot save ${TIMEOUT:+--timeout \"$TIMEOUT\"} ${VERIFY:+--verify} \"$@\" --source
              \"$NAME.$NAMESPACE\" \\\n        --keep \"$KEEP\" --keep-days \"${KEEP_DAYS:-0}\" \"$S3_URL\"\nfi\n# Other releases
              may share the claim, so the file's name includes the namespace.\nexport LC_ALL=C\nfile=/backup/$NAME-$(date
              -u +%Y%m%dT%H%M%SZ).$NAMESPACE.snap\nif [ -n \"${RECIPIENTS:-}\" ]; then\n    # This Job cannot decrypt the
              file. The save has checked the snapshot before encrypting it.\n    summary=$(kvnode snapshot save ${TIMEOUT:+--timeout
              \"$TIMEOUT\"} ${VERIFY:+--verify} \"$@\" --output json \"$file.part\")\nelse\n    kvnode snapshot save ${TIMEOUT:+--timeout
              \"$TIMEOUT\"} ${VERIFY:+--verify} \"$file.part\"\n    summary=$(kvnode snapshot inspect \"$file.part\")\nfi\nprintf
              '%s\\n' \"$summary\"\nmv \"$file.part\" \"$file\"\n# List the files whose timestamp is followed by a pattern,
              the oldest first.\nnamed() { ls -1d \"/backup/$NAME\"-* | grep -E \"^/backup/$NAME-[0-9]{8}T[0-9]{6}Z$1\\$\";
              }\nown=\"\\.$NAMESPACE\\.snap\"\n# Chart 0.2.0 omitted the namespace. Its snapshots count as this release's
              if the claim shows no sign of a second release with this\n# name. That is decided from the second backup on,
              so that such a release had the time to save one.\nwriters=$(named '.*\\.snap' | sed 's/.*Z//' | uniq | xargs)\nif
              [ \"$writers\" = \".snap .$NAMESPACE.snap\" ] && [ \"$(named \"$own\" | wc -l)\" -gt 1 ]; then\n    own=\"(\\.$NAMESPACE)?\\.snap\"\nfi\nnamed
              \"$own\\.part\" | xargs rm -f\n# Never delete the new snapshot, even if a wrong clock gave other snapshots a
              later timestamp.\nothers() { named \"$own\" | grep -vxF \"$file\" | sort -r; }\nif [ \"$KEEP\" -gt 0 ]; then\n
              \   others | tail -n \"+$KEEP\" | xargs rm -f\nfi\nif [ \"${KEEP_DAYS:-0}\" -gt 0 ]; then\n    # The snapshot's
              ID ends with the cluster's time. The earlier clock counts, so that one wrong clock deletes nothing.\n    now=$({
              date +%s; printf '%s\\n' \"$summary\" | sed -nE 's/^ *(ID|\"id\").*-([0-9]{10})[0-9]{3}[\", ]*$/\\2/p'; } |
              sort -n | head -n 1)\n    limit=/backup/$NAME-$(date -u -d \"@$((now - 86400 * KEEP_DAYS))\" +%Y%m%dT%H%M%SZ)\n
              \   others | while read -r old; do [ \"$(printf '%s\\n' \"$old\" \"$limit\" | sort | head -n 1)\" = \"$limit\"
              ] || rm -f \"$old\"; done\nfi\nnamed \"$own\" | xargs ls -l\n"
            env:
            - name: CONSUL_HTTP_ADDR
              value: https://kvnode:8500
            - name: CONSUL_CACERT
              value: /etc/kvnode/tls/ca.crt
            - name: CONSUL_HTTP_TOKEN
              valueFrom:
                secretKeyRef:
                  key: management
                  name: kvnode-acl
            - name: TIMEOUT
              value: '3600'
            - name: KEEP
              value: '14'
            - name: NAME
              value: kvnode
            - name: NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            image: kvnode:0.1.0
            imagePullPolicy: IfNotPresent
            name: save
            resources:
              limits:
                cpu: 500m
                memory: 1Gi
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
            - mountPath: /backup
              name: backup
            - mountPath: /tmp
              name: kvnode-tmp
            - mountPath: /etc/kvnode/tls
              name: tls
              readOnly: true
          nodeSelector:
            pool: batch
          priorityClassName: batch
          restartPolicy: Never
          securityContext:
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
            runAsGroup: 10001
            runAsNonRoot: true
            runAsUser: 10001
            seccompProfile:
              type: RuntimeDefault
          tolerations:
          - key: batch
            operator: Exists
          volumes:
          - name: backup
            persistentVolumeClaim:
              claimName: kvnode-backup
          - emptyDir: {}
            name: kvnode-tmp
          - name: tls
            secret:
              items:
              - key: ca.crt
                path: ca.crt
              secretName: kvnode-tls
  schedule: 17 2 * * *
  startingDeadlineSeconds: 600
  successfulJobsHistoryLimit: 1
---
apiVersion: batch/v1
kind: CronJob
metadata:
  annotations:
    argocd.argoproj.io/sync-wave: '1'
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    cost: '7'
    helm.sh/chart: kvnode-0.1.0
    team: stores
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
            example.com/why: backup
            linkerd.io/inject: disabled
          labels:
            app.kubernetes.io/component: secrets
            app.kubernetes.io/instance: kvnode
            app.kubernetes.io/name: kvnode
            cost: '7'
            sidecar.istio.io/inject: 'true'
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
              value: https://kvnode:8500
            - name: CONSUL_CACERT
              value: /etc/kvnode/tls/ca.crt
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
                cpu: 500m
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
            - mountPath: /etc/kvnode/tls
              name: tls
              readOnly: true
          enableServiceLinks: false
          nodeSelector:
            pool: batch
          priorityClassName: batch
          restartPolicy: Never
          securityContext:
            runAsGroup: 10001
            runAsNonRoot: true
            runAsUser: 10001
            seccompProfile:
              type: RuntimeDefault
          serviceAccountName: kvnode-peer-secret
          tolerations:
          - key: batch
            operator: Exists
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
          - name: tls
            secret:
              items:
              - key: ca.crt
                path: ca.crt
              secretName: kvnode-tls
  schedule: 41 * * * *
  successfulJobsHistoryLimit: 1
---
apiVersion: batch/v1
kind: CronJob
metadata:
  annotations:
    argocd.argoproj.io/sync-wave: '1'
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    cost: '7'
    helm.sh/chart: kvnode-0.1.0
    team: stores
  name: kvnode-secrets
  namespace: default
spec:
  concurrencyPolicy: Forbid
  failedJobsHistoryLimit: 2
  jobTemplate:
    spec:
      activeDeadlineSeconds: 300
      backoffLimit: 3
      template:
        metadata:
          annotations:
            example.com/why: backup
            linkerd.io/inject: disabled
          labels:
            app.kubernetes.io/component: secrets
            app.kubernetes.io/instance: kvnode
            app.kubernetes.io/name: kvnode
            cost: '7'
            sidecar.istio.io/inject: 'true'
        spec:
          automountServiceAccountToken: false
          containers:
          - args:
            - kubernetes
            - ensure-secrets
            - --tls-secret=kvnode-tls
            - --tls-days=90
            - --tls-name=localhost
            - --tls-name=kvnode
            - --tls-name=kvnode.$(POD_NAMESPACE)
            - --tls-name=kvnode.$(POD_NAMESPACE).svc
            - --tls-name=kvnode.$(POD_NAMESPACE).svc.cluster.local
            - --tls-name=*.kvnode-headless.$(POD_NAMESPACE)
            - --tls-name=*.kvnode-headless.$(POD_NAMESPACE).svc
            - --tls-name=*.kvnode-headless.$(POD_NAMESPACE).svc.cluster.local
            - --token-secret=kvnode-acl
            - --token-key=management
            - --token-key=jobs
            - --token-key=metrics
            env:
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            image: kvnode:0.1.0
            imagePullPolicy: IfNotPresent
            name: secrets
            resources:
              limits:
                cpu: 500m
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
          nodeSelector:
            pool: batch
          priorityClassName: batch
          restartPolicy: Never
          securityContext:
            runAsGroup: 10001
            runAsNonRoot: true
            runAsUser: 10001
            seccompProfile:
              type: RuntimeDefault
          serviceAccountName: kvnode-renewal
          tolerations:
          - key: batch
            operator: Exists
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
  schedule: 23 3 * * *
  successfulJobsHistoryLimit: 1
---
apiVersion: batch/v1
kind: Job
metadata:
  annotations:
    argocd.argoproj.io/sync-wave: '1'
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-weight: '5'
  labels:
    app.kubernetes.io/component: acl
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    cost: '7'
    helm.sh/chart: kvnode-0.1.0
    team: stores
  name: kvnode-acl
  namespace: default
spec:
  activeDeadlineSeconds: 2700
  backoffLimit: 8
  template:
    metadata:
      annotations:
        example.com/why: backup
        linkerd.io/inject: disabled
      labels:
        app.kubernetes.io/component: acl
        app.kubernetes.io/instance: kvnode
        app.kubernetes.io/name: kvnode
        cost: '7'
        sidecar.istio.io/inject: 'true'
    spec:
      automountServiceAccountToken: false
      containers:
      - command:
        - sh
        - -euc
        - "policies=$(kvnode acl policy list --output json)\napply_application_token() {\n  # The default rules must not widen
          a policy that a restore has brought.\n  case $policies in *'[managed by helm/application-policy]'*) true ;; *) false
          ;; esac ||\n  kvnode acl apply --owner=helm/application-policy --prune /etc/kvnode/access/application-policy.json\n
          \ # An older image ignores the variable, whereas it would reject the option.\n  KVNODE_KEEP_RESTORED=true kvnode
          acl apply --owner=helm/applications --prune /etc/kvnode/access/applications.json\n}\n# Data that has the chart's
          ACLs without this token gets it only on request.\ncase $policies in\n  *'[managed by helm/application-policy]'*)
          apply_application_token ;;\n  *'[managed by helm]'*) echo \"no token for applications; acl.applicationToken.enabled=true
          adds one\" ;;\n  *) apply_application_token ;;\nesac\nexec kvnode acl apply --owner=helm --prune /etc/kvnode/access/access.json\n"
        env:
        - name: CONSUL_HTTP_ADDR
          value: https://kvnode:8500
        - name: CONSUL_CACERT
          value: /etc/kvnode/tls/ca.crt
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
            cpu: 500m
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
        - mountPath: /etc/kvnode/tls
          name: tls
          readOnly: true
      enableServiceLinks: false
      nodeSelector:
        pool: batch
      priorityClassName: batch
      restartPolicy: Never
      securityContext:
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      tolerations:
      - key: batch
        operator: Exists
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
      - name: tls
        secret:
          items:
          - key: ca.crt
            path: ca.crt
          secretName: kvnode-tls
---
apiVersion: batch/v1
kind: Job
metadata:
  annotations:
    argocd.argoproj.io/sync-wave: '1'
  labels:
    app.kubernetes.io/component: backup
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    cost: '7'
    helm.sh/chart: kvnode-0.1.0
    team: stores
  name: kvnode-backup-1d3d
  namespace: default
spec:
  backoffLimit: 3
  template:
    metadata:
      annotations:
        example.com/why: backup
        linkerd.io/inject: disabled
      labels:
        app.kubernetes.io/component: backup
        app.kubernetes.io/instance: kvnode
        app.kubernetes.io/name: kvnode
        cost: '7'
        sidecar.istio.io/inject: 'true'
    spec:
      automountServiceAccountToken: false
      containers:
      - command:
        - sh
        - -euc
        - file=$(mktemp /backup/.writable-XXXXXX); rm "$file"; echo "backups can be written"
        image: kvnode:0.1.0
        imagePullPolicy: IfNotPresent
        name: claim
        resources:
          limits:
            cpu: 500m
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
        - mountPath: /backup
          name: backup
      enableServiceLinks: false
      nodeSelector:
        pool: batch
      priorityClassName: batch
      restartPolicy: Never
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      tolerations:
      - key: batch
        operator: Exists
      volumes:
      - name: backup
        persistentVolumeClaim:
          claimName: kvnode-backup
---
apiVersion: batch/v1
kind: Job
metadata:
  annotations:
    argocd.argoproj.io/sync-wave: '1'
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
    cost: '7'
    helm.sh/chart: kvnode-0.1.0
    team: stores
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
        example.com/why: backup
        linkerd.io/inject: disabled
      labels:
        app.kubernetes.io/component: level-check
        app.kubernetes.io/instance: kvnode
        app.kubernetes.io/name: kvnode
        cost: '7'
        sidecar.istio.io/inject: 'true'
    spec:
      automountServiceAccountToken: false
      containers:
      - command:
        - python3
        - -c
        - level_check.py
        - '{"data_dir":"/data","deployed_image":"","fullname":"kvnode","headless_services":["kvnode-headless.default.svc.cluster.local.","kvnode-read-headless.default.svc.cluster.local."],"is_ephemeral":false,"name":"kvnode","namespace":"default","port":8500,"replicas":3}'
        env:
        - name: CONSUL_CACERT
          value: /etc/kvnode/tls/ca.crt
        - name: CONSUL_HTTP_TOKEN
          valueFrom:
            secretKeyRef:
              key: jobs
              name: kvnode-acl
              optional: true
        image: kvnode:0.1.0
        imagePullPolicy: IfNotPresent
        name: level-check
        resources:
          limits:
            cpu: 500m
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
        - mountPath: /etc/kvnode/tls
          name: tls
          readOnly: true
      enableServiceLinks: false
      nodeSelector:
        pool: batch
      priorityClassName: batch
      restartPolicy: Never
      securityContext:
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      tolerations:
      - key: batch
        operator: Exists
      volumes:
      - name: tls
        secret:
          items:
          - key: ca.crt
            path: ca.crt
          optional: true
          secretName: kvnode-tls
---
apiVersion: batch/v1
kind: Job
metadata:
  annotations:
    argocd.argoproj.io/sync-wave: '1'
    helm.sh/hook: post-install
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-output-log-policy: hook-failed
  labels:
    app.kubernetes.io/component: restore
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    cost: '7'
    helm.sh/chart: kvnode-0.1.0
    team: stores
  name: kvnode-restore
  namespace: default
spec:
  activeDeadlineSeconds: 1800
  backoffLimit: 3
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
        example.com/why: backup
        linkerd.io/inject: disabled
      labels:
        app.kubernetes.io/component: restore
        app.kubernetes.io/instance: kvnode
        app.kubernetes.io/name: kvnode
        cost: '7'
        sidecar.istio.io/inject: 'true'
    spec:
      automountServiceAccountToken: false
      containers:
      - command:
        - sh
        - -euc
        - "# Restore a snapshot into a new cluster. This must be idempotent, because Argo CD runs it on every sync. It fails
          if the\n# cluster has keys, unless this script restored them. If SNAPSHOT is a directory, its newest snapshot is
          used.\n# It exits with 3, which the Job does not retry, if the operator must decide: the snapshot has no tokens,
          or the restore\n# skipped records. A retry of the latter would report success.\nif [ -n \"${S3_CA_CERT:-}\" ]; then\n
          \   AWS_CA_BUNDLE=$(mktemp) && export AWS_CA_BUNDLE && printf '%s\\n' \"$S3_CA_CERT\" > \"$AWS_CA_BUNDLE\"\nfi\n#
          Convert file names to their sources: NAME.NAMESPACE, or only NAME for chart 0.2.0 and other programs.\nsources()
          { sed -En 's/-[0-9]{8}T[0-9]{6}Z(\\.[a-z0-9-]+)?\\.snap$/\\1/p; t; s/[-_.0-9:TZ]*\\.snap$//p'; }\n# Print the newest
          snapshot of a directory, or of SOURCE in it. This fails if the snapshot could be another cluster's.\nnewest() {\n
          \   case ${SOURCE:-} in\n    \"\") # Manual snapshots, such as before.snap, count only if there is no scheduled
          one.\n        pattern='.-[0-9]{8}T[0-9]{6}Z(\\.[a-z0-9-]+)?'\n        ls -1 \"$1\" | grep -E \"$pattern\\.snap\\$\"
          > /dev/null || pattern= ;;\n    *.*) pattern=\"^${SOURCE%%.*}-[0-9]{8}T[0-9]{6}Z(\\.${SOURCE#*.})?\" ;;\n    *)
          pattern=\"^$SOURCE-[0-9]{8}T[0-9]{6}Z(\\.[a-z0-9-]+)?\" ;;\n    esac\n    files=$(ls -1 \"$1\" | grep -E \"$pattern\\.snap\\$\"
          | sort -V)\n    [ -n \"$files\" ] || { echo \"$1 has no snapshot${SOURCE:+ of $SOURCE}; it contains:\" $(ls \"$1\")
          >&2; return 1; }\n    found=$(echo \"$files\" | tail -n 1)\n    last=$(echo \"$found\" | sources)\n    writers=$(echo
          \"$files\" | sources | uniq)\n    if [ -n \"${SOURCE:-}\" ] && [ \"$last\" = \"${last%.*}\" ] && [ \"$writers\"
          != \"$SOURCE\" ]; then\n        echo \"$1/$found has no namespace in its name, so it may be from another cluster;
          set restore.file instead of restore.source\" >&2\n        return 1\n    fi\n    # Accept one writer, one that was
          upgraded from chart 0.2.0, and one that SOURCE names in full.\n    if [ \"$writers\" != \"$last\" ] && [ \"$writers\"
          != \"$(printf '%s\\n' \"${last%.*}\" \"$last\")\" ] && [ \"$last\" != \"${SOURCE:-}\" ]; then\n        echo \"$1
          has snapshots of several clusters:\" $(echo \"$writers\" | sort -u)\"; set restore.source to one, or restore.file
          to a file\" >&2\n        return 1\n    fi\n    echo \"$1/$found\"\n}\ncase $SNAPSHOT in\ns3://*) set -- ${SOURCE:+--source
          \"$SOURCE\"} ;;\nesac\n# Print the number of keys. Nodes that wait for this restore have none, and reject the request.\ncount_keys()
          {\n    # The command retries that rejection until its timeout, so a short attempt goes first.\n    case $(kvnode
          kv list --count --timeout 1 2>&1) in\n    *await_restore*) echo 0; return ;;\n    esac\n    reply=$(kvnode kv list
          --count 2>&1) && { echo \"$reply\" | tail -n 1; return; }\n    case $reply in\n    *await_restore*) echo 0 ;;\n
          \   *) echo \"$reply\" >&2; return 1 ;;\n    esac\n}\ntries=0\nattempts=0\nuntil [ \"$attempts\" -ge 5 ]; do\n    if
          keys=$(count_keys); then\n        if [ \"$keys\" != 0 ]; then\n            if [ \"$(kvnode kv list --count kvnode/restored)\"
          = 0 ]; then\n                echo \"the cluster already has keys; to replace them, run: kvnode snapshot restore\"
          >&2\n                exit 1\n            fi\n            echo \"already restored from $(kvnode kv get kvnode/restored)\"\n
          \           echo \"if that restore skipped records, the pod that received it logged restore_skipped\"\n            exit
          0\n        fi\n        if [ -d \"$SNAPSHOT\" ]; then\n            SNAPSHOT=$(newest \"$SNAPSHOT\")\n        fi\n
          \       summary=$(kvnode snapshot inspect ${TIMEOUT:+--timeout \"$TIMEOUT\"} \"$@\" \"$SNAPSHOT\") || {\n            case
          $SNAPSHOT in\n            s3://*/) echo \"in the chart, the address is restore.s3Url, and --source is restore.source\"
          >&2 ;;\n            esac\n            echo \"if the snapshot is encrypted, restore.identity must name the Secret
          with its private key\" >&2\n            exit 1\n        }\n        printf '%s\\n' \"$summary\"\n        if [ -n
          \"${REQUIRE_TOKENS:-}\" ] && ! printf '%s\\n' \"$summary\" | grep -q '^ *ACLToken '; then\n            echo \"nothing
          was restored: the snapshot has no ACL tokens, so this release would deny its clients.\" \\\n                \"Uninstall
          it, and install it again with acl.enabled=true (clients need a new token)\" \\\n                \"or acl.enabled=false
          (every client may read and write all data)\" >&2\n            exit 3\n        fi\n        # --once writes the key
          kvnode/restored with the data, so the next attempt can detect success if the response is\n        # lost.\n        kvnode
          snapshot restore ${TIMEOUT:+--timeout \"$TIMEOUT\"} \"$@\" --once \"$SNAPSHOT\" && exit 0\n        if [ $? = 3 ];
          then\n            [ -z \"${ALLOW_SKIPPED:-}\" ] || exit 0\n            echo \"the cluster now serves the snapshot
          without the records above; to accept that and complete the release,\" \\\n                \"run helm upgrade with
          the same values (restore.allowSkipped accepts it in advance)\" >&2\n            exit 3\n        fi\n        attempts=$((attempts
          + 1))\n    fi\n    tries=$((tries + 1))\n    [ \"$tries\" -lt 120 ] || { echo \"the cluster is not responding\"
          >&2; exit 1; }\n    sleep 2\ndone\nexit 1\n"
        env:
        - name: CONSUL_HTTP_ADDR
          value: https://kvnode:8500
        - name: CONSUL_CACERT
          value: /etc/kvnode/tls/ca.crt
        - name: CONSUL_HTTP_TOKEN
          valueFrom:
            secretKeyRef:
              key: management
              name: kvnode-acl
        - name: TIMEOUT
          value: '1800'
        - name: SNAPSHOT
          value: /backup/.
        - name: REQUIRE_TOKENS
          value: 'true'
        image: kvnode:0.1.0
        imagePullPolicy: IfNotPresent
        name: restore
        resources:
          limits:
            cpu: 500m
            memory: 1Gi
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
        - mountPath: /backup
          name: backup
          readOnly: true
        - mountPath: /tmp
          name: kvnode-tmp
        - mountPath: /etc/kvnode/tls
          name: tls
          readOnly: true
      enableServiceLinks: false
      nodeSelector:
        pool: batch
      priorityClassName: batch
      restartPolicy: Never
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      tolerations:
      - key: batch
        operator: Exists
      volumes:
      - name: backup
        persistentVolumeClaim:
          claimName: old
          readOnly: true
      - emptyDir: {}
        name: kvnode-tmp
      - name: tls
        secret:
          items:
          - key: ca.crt
            path: ca.crt
          secretName: kvnode-tls
---
apiVersion: batch/v1
kind: Job
metadata:
  annotations:
    argocd.argoproj.io/sync-wave: '1'
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
  labels:
    app.kubernetes.io/component: scale
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    cost: '7'
    helm.sh/chart: kvnode-0.1.0
    team: stores
  name: kvnode-scale
  namespace: default
spec:
  activeDeadlineSeconds: 300
  backoffLimit: 2
  template:
    metadata:
      annotations:
        example.com/why: backup
        linkerd.io/inject: disabled
      labels:
        app.kubernetes.io/component: scale
        app.kubernetes.io/instance: kvnode
        app.kubernetes.io/name: kvnode
        cost: '7'
        sidecar.istio.io/inject: 'true'
    spec:
      automountServiceAccountToken: false
      containers:
      - args:
        - kubernetes
        - scale-down
        - --to=3
        - --statefulset=kvnode
        env:
        - name: CONSUL_HTTP_ADDR
          value: https://kvnode:8500
        - name: CONSUL_CACERT
          value: /etc/kvnode/tls/ca.crt
        - name: CONSUL_HTTP_TOKEN
          valueFrom:
            secretKeyRef:
              key: jobs
              name: kvnode-acl
        image: kvnode:0.1.0
        imagePullPolicy: IfNotPresent
        name: scale
        resources:
          limits:
            cpu: 500m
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
        - mountPath: /etc/kvnode/tls
          name: tls
          readOnly: true
      enableServiceLinks: false
      nodeSelector:
        pool: batch
      priorityClassName: batch
      restartPolicy: Never
      securityContext:
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: kvnode-scale
      tolerations:
      - key: batch
        operator: Exists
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
      - name: tls
        secret:
          items:
          - key: ca.crt
            path: ca.crt
          secretName: kvnode-tls
---
apiVersion: batch/v1
kind: Job
metadata:
  annotations:
    argocd.argoproj.io/sync-wave: '1'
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
    cost: '7'
    helm.sh/chart: kvnode-0.1.0
    team: stores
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
        example.com/why: backup
        linkerd.io/inject: disabled
      labels:
        app.kubernetes.io/component: secrets
        app.kubernetes.io/instance: kvnode
        app.kubernetes.io/name: kvnode
        cost: '7'
        sidecar.istio.io/inject: 'true'
    spec:
      automountServiceAccountToken: false
      containers:
      - args:
        - kubernetes
        - ensure-secrets
        - --tls-secret=kvnode-tls
        - --tls-days=90
        - --tls-name=localhost
        - --tls-name=kvnode
        - --tls-name=kvnode.$(POD_NAMESPACE)
        - --tls-name=kvnode.$(POD_NAMESPACE).svc
        - --tls-name=kvnode.$(POD_NAMESPACE).svc.cluster.local
        - --tls-name=*.kvnode-headless.$(POD_NAMESPACE)
        - --tls-name=*.kvnode-headless.$(POD_NAMESPACE).svc
        - --tls-name=*.kvnode-headless.$(POD_NAMESPACE).svc.cluster.local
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
            cpu: 500m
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
            cpu: 500m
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
      nodeSelector:
        pool: batch
      priorityClassName: batch
      restartPolicy: Never
      securityContext:
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: kvnode-secrets
      tolerations:
      - key: batch
        operator: Exists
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
    argocd.argoproj.io/sync-wave: '1'
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
    helm.sh/hook-weight: '-5'
  labels:
    app.kubernetes.io/component: version-check
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    cost: '7'
    helm.sh/chart: kvnode-0.1.0
    team: stores
  name: kvnode-version-check
  namespace: default
spec:
  activeDeadlineSeconds: 240
  backoffLimit: 0
  template:
    metadata:
      annotations:
        example.com/why: backup
        kvnode/node: '{"args":["--node-name=$(POD_NAME)","--advertise=$(POD_NAME).kvnode-headless.$(POD_NAMESPACE).svc.cluster.local","--join-srv=_raft._tcp.kvnode-headless.$(POD_NAMESPACE).svc.cluster.local","--data-dir=/data","--bind=0.0.0.0","--client=0.0.0.0","--http-port=8500","--peer-port=8300","--config-file=/etc/kvnode/bootstrap/$(POD_NAME).toml","--kubernetes-statefulset=kvnode","--majority-wait-s=30","--tls-cert-file=/etc/kvnode/tls/tls.crt","--tls-key-file=/etc/kvnode/tls/tls.key","--tls-ca-file=/etc/kvnode/tls/ca.crt","--tls-http=true","--tls-verify-clients=false","--peer-secret-file=/etc/kvnode/peer-secret/secret","--acl-enabled","--acl-default-policy=deny","--acl-protect-sessions"],"env":[{"name":"POD_NAME","value":"kvnode-0"},{"name":"POD_NAMESPACE","value":"default"},{"name":"KVNODE_CLEAR_COPY_MARKER","value":""},{"name":"KVNODE_AWAIT_RESTORE","value":"true"},{"name":"KVNODE_ACL_INITIAL_MANAGEMENT","value":"00000000-0000-4000-8000-000000000001"},{"name":"CONSUL_HTTP_TOKEN","valueFrom":{"secretKeyRef":{"key":"management","name":"kvnode-acl"}}},{"name":"CONSUL_HTTP_ADDR","value":"https://localhost:8500"},{"name":"CONSUL_CACERT","value":"/etc/kvnode/tls/ca.crt"},{"name":"KVNODE_CLUSTER_HOSTS","value":"kvnode.$(POD_NAMESPACE).svc.cluster.local,kvnode-headless.$(POD_NAMESPACE).svc.cluster.local"}],"hasHiddenSettings":false}'
        kvnode/settings: '{}'
        linkerd.io/inject: disabled
      labels:
        app.kubernetes.io/component: version-check
        app.kubernetes.io/instance: kvnode
        app.kubernetes.io/name: kvnode
        cost: '7'
        sidecar.istio.io/inject: 'true'
    spec:
      automountServiceAccountToken: false
      containers:
      - command:
        - sh
        - -c
        - 'kvnode kubernetes check-version "$0" && exit 0

          [ $? != 2 ] || echo "The image is older than the chart. Upgrade or roll back both together. No pod was changed."
          >&2

          exit 1

          '
        - /etc/kvnode/settings
        env:
        - name: CONSUL_HTTP_ADDR
          value: https://kvnode:8500
        - name: CONSUL_CACERT
          value: /etc/kvnode/tls/ca.crt
        - name: CONSUL_HTTP_TOKEN
          valueFrom:
            secretKeyRef:
              key: jobs
              name: kvnode-acl
        image: kvnode:0.1.0
        imagePullPolicy: IfNotPresent
        name: version-check
        resources:
          limits:
            cpu: 500m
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
        - mountPath: /etc/kvnode/tls
          name: tls
          readOnly: true
      enableServiceLinks: false
      nodeSelector:
        pool: batch
      priorityClassName: batch
      restartPolicy: Never
      securityContext:
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      tolerations:
      - key: batch
        operator: Exists
      volumes:
      - downwardAPI:
          items:
          - fieldRef:
              fieldPath: metadata.annotations['kvnode/node']
            path: node
          - fieldRef:
              fieldPath: metadata.annotations['kvnode/settings']
            path: settings.json
        name: kvnode-checked
      - name: tls
        secret:
          items:
          - key: ca.crt
            path: ca.crt
          optional: true
          secretName: kvnode-tls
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
    cost: '7'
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
    cost: '7'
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
      - level-check
      - restore
      - scale
      - secrets
      - test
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
    cost: '7'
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
      - level-check
      - restore
      - scale
      - secrets
      - test
      - version-check
    matchLabels:
      app.kubernetes.io/instance: kvnode
      app.kubernetes.io/name: kvnode
  policyTypes:
  - Ingress
  - Egress
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  annotations:
    helm.sh/resource-policy: keep
  labels:
    app.kubernetes.io/component: backup
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    cost: '7'
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-backup
  namespace: default
spec:
  accessModes:
  - ReadWriteOnce
  resources:
    requests:
      storage: 5Gi
---
apiVersion: v1
kind: Pod
metadata:
  annotations:
    argocd.argoproj.io/sync-wave: '1'
    example.com/why: backup
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
    linkerd.io/inject: disabled
  labels:
    app.kubernetes.io/component: test
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    cost: '7'
    helm.sh/chart: kvnode-0.1.0
    sidecar.istio.io/inject: 'true'
    team: stores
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
      value: https://kvnode:8500
    - name: CONSUL_CACERT
      value: /etc/kvnode/tls/ca.crt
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
      value: https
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
        cpu: 500m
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
    - mountPath: /etc/kvnode/tls
      name: tls
      readOnly: true
  enableServiceLinks: false
  nodeSelector:
    pool: batch
  priorityClassName: batch
  restartPolicy: Never
  securityContext:
    runAsGroup: 10001
    runAsNonRoot: true
    runAsUser: 10001
    seccompProfile:
      type: RuntimeDefault
  tolerations:
  - key: batch
    operator: Exists
  volumes:
  - name: tls
    secret:
      items:
      - key: ca.crt
        path: ca.crt
      secretName: kvnode-tls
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
    cost: '7'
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
    cost: '7'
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
    cost: '7'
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
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    cost: '7'
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-renewal
  namespace: default
rules:
- apiGroups:
  - ''
  resourceNames:
  - kvnode-tls
  - kvnode-tls-ca
  - kvnode-acl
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
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: '-20'
  labels:
    app.kubernetes.io/component: scale
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    cost: '7'
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-scale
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
    cost: '7'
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
  - kvnode-tls
  - kvnode-tls-ca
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
    cost: '7'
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
    cost: '7'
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
  labels:
    app.kubernetes.io/component: secrets
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    cost: '7'
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-renewal
  namespace: default
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: kvnode-renewal
subjects:
- kind: ServiceAccount
  name: kvnode-renewal
  namespace: default
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: '-20'
  labels:
    app.kubernetes.io/component: scale
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    cost: '7'
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-scale
  namespace: default
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: kvnode-scale
subjects:
- kind: ServiceAccount
  name: kvnode-scale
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
    cost: '7'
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
    cost: '7'
    helm.sh/chart: kvnode-0.1.0
  name: kvnode
  namespace: default
spec:
  ports:
  - appProtocol: https
    name: http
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
    cost: '7'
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
    cost: '7'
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
    cost: '7'
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-peer-secret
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
    cost: '7'
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-renewal
  namespace: default
---
apiVersion: v1
automountServiceAccountToken: false
kind: ServiceAccount
metadata:
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: '-20'
  labels:
    app.kubernetes.io/component: scale
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: kvnode
    app.kubernetes.io/version: 0.1.0
    cost: '7'
    helm.sh/chart: kvnode-0.1.0
  name: kvnode-scale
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
    cost: '7'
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
    cost: '7'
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
        cost: '7'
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
        - --tls-cert-file=/etc/kvnode/tls/tls.crt
        - --tls-key-file=/etc/kvnode/tls/tls.key
        - --tls-ca-file=/etc/kvnode/tls/ca.crt
        - --tls-http=true
        - --tls-verify-clients=false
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
        - name: KVNODE_AWAIT_RESTORE
          value: 'true'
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
        - name: CONSUL_HTTP_ADDR
          value: https://localhost:8500
        - name: CONSUL_CACERT
          value: /etc/kvnode/tls/ca.crt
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
            scheme: HTTPS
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
            scheme: HTTPS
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
            scheme: HTTPS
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
        - mountPath: /etc/kvnode/tls
          name: tls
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
      - name: tls
        secret:
          secretName: kvnode-tls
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
