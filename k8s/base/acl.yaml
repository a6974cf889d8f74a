# Registers the generated tokens and their policies in the cluster.
# Generated from the chart: pytest -m integration tests/suites/deployment/test_manifests.py --rewrite-golden
apiVersion: v1
kind: ConfigMap
metadata:
  name: kvnode-acl
  labels:
    app.kubernetes.io/component: acl
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/name: kvnode
data:
  access.json: |
    {
      "Policies": [
        {
          "Description": "For helm test, the load test and scaling down",
          "Name": "kvnode-jobs",
          "Rules": "key_prefix \"helm-test/\" { policy = \"write\" }\nkey_prefix \"load-test/\" { policy = \"write\" }\nnode_prefix \"\" { policy = \"read\" }\noperator = \"write\"\n"
        },
        {
          "Description": "For Prometheus",
          "Name": "kvnode-metrics",
          "Rules": "agent_prefix \"\" { policy = \"read\" }"
        }
      ],
      "Roles": [],
      "Templates": [],
      "Tokens": [
        {
          "Description": "kvnode-jobs",
          "Policies": [
            {
              "Name": "kvnode-jobs"
            }
          ],
          "SecretID": "@/etc/kvnode/acl/jobs"
        },
        {
          "Description": "kvnode-metrics",
          "Policies": [
            {
              "Name": "kvnode-metrics"
            }
          ],
          "SecretID": "@/etc/kvnode/acl/metrics"
        }
      ]
    }
  applications.json: |
    {
      "Tokens": [
        {
          "Description": "kvnode-applications",
          "Policies": [
            {
              "Name": "kvnode-applications-managed-by-helm"
            }
          ],
          "SecretID": "@/etc/kvnode/application/token"
        }
      ]
    }
  application-policy.json: |
    {
      "DefaultRules": "key_prefix \"\" { policy = \"write\" }\nsession_prefix \"\" { policy = \"write\" }\nservice_prefix \"\" { policy = \"write\" }\nnode_prefix \"\" { policy = \"read\" }\n",
      "Rules": null
    }
---
apiVersion: batch/v1
kind: Job
metadata:
  name: kvnode-acl
  labels:
    app.kubernetes.io/component: acl
    app.kubernetes.io/instance: kvnode
    app.kubernetes.io/name: kvnode
spec:
  backoffLimit: 2147483647
  ttlSecondsAfterFinished: 0
  template:
    metadata:
      labels:
        app.kubernetes.io/component: acl
        app.kubernetes.io/instance: kvnode
        app.kubernetes.io/name: kvnode
        sidecar.istio.io/inject: 'false'
      annotations:
        linkerd.io/inject: disabled
    spec:
      restartPolicy: OnFailure
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
      - name: acl
        image: kvnode
        imagePullPolicy: IfNotPresent
        command:
        - sh
        - -euc
        - |
          apply_application_token() {
            kvnode kubernetes apply-application-policy --policy=kvnode-applications-managed-by-helm --file=/etc/kvnode/access/application-policy.json
            kvnode acl apply --owner=helm/applications --force --prune --keep-restored /etc/kvnode/access/applications.json
          }
          # Data that has the chart's ACLs without this token gets it only on request.
          policies=$(kvnode acl policy list --output json)
          case $policies in
            *'[managed by helm/application-policy]'*) apply_application_token ;;
            *'[managed by helm]'*) echo "no token for applications; acl.applicationToken.enabled=true adds one" ;;
            *) apply_application_token ;;
          esac
          exec kvnode acl apply --owner=helm --force --prune --keep-restored /etc/kvnode/access/access.json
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
        - name: access
          mountPath: /etc/kvnode/access
          readOnly: true
        - name: tokens
          mountPath: /etc/kvnode/acl
          readOnly: true
        - name: application-token
          mountPath: /etc/kvnode/application
          readOnly: true
      volumes:
      - name: access
        configMap:
          name: kvnode-acl
      - name: tokens
        secret:
          secretName: kvnode-acl
          items:
          - key: jobs
            path: jobs
          - key: metrics
            path: metrics
      - name: application-token
        secret:
          secretName: kvnode-app-token
