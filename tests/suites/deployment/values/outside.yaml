service: {type: LoadBalancer, port: 80, externalTrafficPolicy: Local, loadBalancerSourceRanges: [192.0.2.0/24], loadBalancerClass: internal, annotations: {lb/scheme: internal}}
ingress:
  enabled: true
  className: nginx
  annotations: {cert-manager.io/cluster-issuer: ca}
  hosts:
    - {host: "kv.{{ .Release.Namespace }}.example"}
    - host: other.example
      paths: [{path: /kv, pathType: Prefix}, {path: /v1/kv, pathType: Exact}]
  tls: [{secretName: kv-tls, hosts: [kv.default.example]}]
httpRoute:
  enabled: true
  parentRefs: [{name: gateway, namespace: infra}]
  hostnames: [kv.example]
