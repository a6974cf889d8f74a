# The DNS token, and the load test on a non-default port.
acl: {enabled: true}
dnsService: {enabled: true}
loadTest: {enabled: true}
ports: {http: 8080}
