# Three nodes on one machine, for development: docker compose up --build --wait
# They have no TLS or ACLs, so their HTTP ports (8500 to 8502) are published on loopback only.
# Each published port addresses one node. Other containers use kvnode:8500, which addresses the cluster as a whole.
name: kvnode

x-node: &node
  build: .
  environment:
    KVNODE_DATA_DIR: /data
    KVNODE_CLIENT: 0.0.0.0
    KVNODE_BOOTSTRAP_EXPECT: "3"
    KVNODE_RETRY_JOIN: kvnode-0,kvnode-1,kvnode-2
    KVNODE_CLUSTER_HOSTS: kvnode
    KVNODE_DIRECT_CLIENTS: "true"
  networks:
    default:
      aliases: [kvnode]
  healthcheck:
    test: [CMD, python3, -m, kvnode.cli.container_probe, ready]
    interval: 5s
    start_period: 60s
  restart: unless-stopped
  stop_grace_period: 40s
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  kvnode-0:
    <<: *node
    command: [agent, --node-name=kvnode-0, --advertise=kvnode-0]
    ports: ["127.0.0.1:8500:8500"]
    volumes: ["kvnode-0:/data"]
  kvnode-1:
    <<: *node
    command: [agent, --node-name=kvnode-1, --advertise=kvnode-1]
    ports: ["127.0.0.1:8501:8500"]
    volumes: ["kvnode-1:/data"]
  kvnode-2:
    <<: *node
    command: [agent, --node-name=kvnode-2, --advertise=kvnode-2]
    ports: ["127.0.0.1:8502:8500"]
    volumes: ["kvnode-2:/data"]

volumes:
  kvnode-0:
  kvnode-1:
  kvnode-2:
