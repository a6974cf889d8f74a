# A typical Consul manifest with the image changed and one optional variable added. kvnode accepts Consul's flags, and logs
# and ignores those that do not apply. `curl POD_IP:8500` returns <a href="/ui/">Moved Permanently</a>.
#
# As with Consul, remove the members before you scale down, or the rest may lose the quorum:
#
#   kubectl exec consul-0 -- kvnode operator scale --to 1
#   kubectl scale statefulset consul --replicas 1
apiVersion: v1
kind: Service
metadata:
  name: consul
  labels:
    k8s-app: consul
spec:
  clusterIP: None
  selector:
    k8s-app: consul
  ports:
    - {name: http, port: 8500, targetPort: 8500}
    - {name: https, port: 8443, targetPort: 8443}
    - {name: rpc, port: 8400, targetPort: 8400}
    - {name: serflan-tcp, protocol: TCP, port: 8301, targetPort: 8301}
    - {name: serflan-udp, protocol: UDP, port: 8301, targetPort: 8301}
    - {name: serfwan-tcp, protocol: TCP, port: 8302, targetPort: 8302}
    - {name: serfwan-udp, protocol: UDP, port: 8302, targetPort: 8302}
    - {name: server, port: 8300, targetPort: 8300}
    - {name: consuldns, port: 8600, targetPort: 8600}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: consul
spec:
  serviceName: consul
  replicas: 3
  selector:
    matchLabels:
      k8s-app: consul
  template:
    metadata:
      labels:
        k8s-app: consul
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - labelSelector:
                matchExpressions:
                  - {key: k8s-app, operator: In, values: [consul]}
              topologyKey: kubernetes.io/hostname
      terminationGracePeriodSeconds: 10
      containers:
        - name: consul
          image: kvnode:0.11.0-dev # was: consul:1.8
          args:
            - agent
            - -server
            - -bootstrap-expect=3
            - -ui
            - -config-file=/consul/config
            - -data-dir=/consul/data
            - -log-file=/consul/log
            - -bind=0.0.0.0
            - -client=0.0.0.0
            - -advertise=$(PODIP)
            - -retry-join=consul-0.consul.$(NAMESPACE).svc.cluster.local
            - -retry-join=consul-1.consul.$(NAMESPACE).svc.cluster.local
            - -retry-join=consul-2.consul.$(NAMESPACE).svc.cluster.local
            - -domain=cluster.local
            - -disable-host-node-id
          env:
            # Added: applications can register through the Service `consul` or any alias of it, without an agent.
            - name: KVNODE_CLUSTER_HOSTS
              value: "*"
            - name: PODIP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: PODNAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          ports:
            - {name: http, containerPort: 8500}
            - {name: https, containerPort: 8443}
            - {name: rpc, containerPort: 8400}
            - {name: serflan-tcp, protocol: TCP, containerPort: 8301}
            - {name: serflan-udp, protocol: UDP, containerPort: 8301}
            - {name: serfwan-tcp, protocol: TCP, containerPort: 8302}
            - {name: serfwan-udp, protocol: UDP, containerPort: 8302}
            - {name: server, containerPort: 8300}
            - {name: consuldns, containerPort: 8600}
          volumeMounts:
            - name: consul
              mountPath: /consul/data
              subPathExpr: data/$(PODNAME)
            - name: consul
              mountPath: /consul/config
              subPathExpr: config/$(PODNAME)
      volumes:
        - name: consul
          persistentVolumeClaim:
            claimName: consul
