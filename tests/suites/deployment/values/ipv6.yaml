listenAddress: "::"
service: {type: NodePort, nodePort: 30850, ipFamilyPolicy: SingleStack, ipFamilies: [IPv6]}
bootstrap: false
updateStrategy: {type: OnDelete}
preStopSeconds: 0
