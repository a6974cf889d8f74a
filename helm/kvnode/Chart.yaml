apiVersion: v2
name: kvnode
description: A Raft-replicated, Consul-compatible key-value store, deployed as a StatefulSet.
type: application
version: 0.11.0-dev
appVersion: 0.11.0-dev
kubeVersion: ">=1.27.0-0"
keywords: [key-value, raft, consul, configuration]
