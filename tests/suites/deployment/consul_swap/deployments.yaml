# Ways in which Consul is started in public Compose files, `docker run` lines, systemd units and agent files, retyped
# with other names and data. deployment.py describes the fields. Addresses are 10.99.0.2, .3 … in the order of the nodes.

# ---- One development container ----
no-arguments:
  nodes: {a: {}}
dev:
  nodes: {a: {command: agent -dev -client 0.0.0.0}}
dev-with-the-program-name:
  nodes: {a: {command: consul agent -dev -ui -client=0.0.0.0 -log-level=INFO, volume: /consul/data}}
dev-with-a-mounted-acl-file:
  nodes:
    a:
      files:
        /consul/config/acl.json: >
          {"acl": {"enabled": true, "default_policy": "deny", "enable_token_persistence": true},
           "datacenter": "north", "primary_datacenter": "north"}
dev-with-acls-in-a-variable:
  token: 0b6f3c1e-52d4-4a7b-9c11-7e20d5a4f001
  nodes:
    a:
      command: agent -dev -client 0.0.0.0 --enable-script-checks=true
      environment:
        CONSUL_LOCAL_CONFIG: >
          {"acl": {"enabled": true, "default_policy": "deny",
           "tokens": {"master": "0b6f3c1e-52d4-4a7b-9c11-7e20d5a4f001"}}}
dev-with-a-data-directory:
  nodes: {a: {command: agent -dev -client=0.0.0.0 -data-dir=/consul/data, volume: /consul/data}}
  differences: {key after the restart: -dev keeps its data in a directory that is given explicitly}

# ---- One server ----
most-common-line:
  nodes: {a: {command: agent -server -ui -node=a -bootstrap-expect=1 -client=0.0.0.0}}
recreated-without-a-name:
  nodes: {a: {command: agent -server -bootstrap-expect=1 -ui -client=0.0.0.0, volume: /consul/data}}
mounted-acl-file:
  nodes:
    a:
      command: agent -server -bootstrap-expect=1 -client=0.0.0.0 -data-dir=/consul/data
      volume: /consul/data
      environment: &open {KVNODE_PEER_SECRET: allow-none}
      files: &acl {/consul/config/acl.json: '{"acl": {"enabled": true, "default_policy": "deny"}}'}
acls-with-an-open-peer-port:
  nodes: {a: {command: agent -server -bootstrap-expect=1 -client=0.0.0.0, files: *acl}}
  differences: {exited: any host could join and bypass the ACLs}
everything-in-mounted-files:
  services: [orders]
  nodes:
    a:
      command: agent
      volume: /consul/data
      files:
        /consul/config/server.hcl: |
          primary_datacenter = "dc1"
          node_name = "a"
          data_dir = "/consul/data" # the volume
          bind_addr = "0.0.0.0"
          client_addr = "0.0.0.0"
          server = true
          bootstrap_expect = 1
        /consul/config/orders.json: >
          {"service": {"name": "orders", "port": 7001, "check": {"tcp": "127.0.0.1:7001", "interval": "10s"}}}
one-flag-and-two-files:
  nodes:
    a:
      command: agent -bootstrap-expect=1
      environment: *open
      files:
        /consul/config/server.json: >
          {"node_name": "a", "server": true, "ui": true, "data_dir": "/consul/data", "addresses": {"http": "0.0.0.0"}}
        /consul/config/consul-acl.json: >
          {"acl": {"enabled": true, "default_policy": "deny", "down_policy": "extend-cache"}}
directories-named-again:
  services: [billing]
  nodes:
    a:
      command: agent -server -bootstrap -ui -client=0.0.0.0 -data-dir=/consul/data -config-dir=/consul/config
      volume: /consul/data
      environment: {CONSUL_LOCAL_CONFIG: '{"datacenter": "east"}'}
      files:
        /consul/config/billing.json: '{"service": {"name": "billing", "port": 7002}}'
program-name-reads-only-the-named-file:
  nodes:
    a:
      command: consul agent -config-file=/consul/config/a.json
      volume: /consul/data
      files:
        /consul/config/a.json: '{"node_name": "a", "server": true, "bootstrap": true, "data_dir": "/consul/data"}'
        /consul/config/b.json: '{"node_name": "b", "datacenter": "other"}'
root-on-a-storage-appliance:
  nodes:
    a:
      command: agent -server -ui -node=a -bootstrap-expect=1 -client=0.0.0.0 -datacenter=attic
      user: root
      volume: /consul/data
      volume_is_roots: true
other-ports:
  port: 8511
  nodes:
    a:
      command: >
        agent -server -client=127.0.0.1 -bootstrap-expect=1 -server-port=8613 -serf-wan-port=8612 -serf-lan-port=8611
        -http-port=8511 -bind 10.99.0.2 -encrypt=MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=
      volume: /consul/data
      environment: {CONSUL_LOCAL_CONFIG: '{"connect": {"enabled": true}}'}
      files: {/consul/config/local.json: '{"datacenter": "left-over"}'}
other-directories:
  nodes:
    a:
      command: agent -server -bootstrap
      volume: /srv/state
      environment: {CONSUL_DATA_DIR: /srv/state, CONSUL_CONFIG_DIR: /srv/settings, CONSUL_CLIENT_INTERFACE: eth0}
      files: {/srv/settings/site.hcl: datacenter = "west"}
data-directory-in-a-file:
  nodes:
    a:
      command: agent
      volume: /consul/data
      files:
        /consul/config/agent.json: >
          {"bind_addr": "10.99.0.2", "client_addr": "10.99.0.2", "data_dir": "/tmp/consul", "log_level": "DEBUG",
           "enable_debug": true, "node_name": "a", "server": true, "bootstrap_expect": 1, "leave_on_terminate": false,
           "skip_leave_on_interrupt": true, "rejoin_after_leave": true}
  differences: {key after the restart: data_dir in a file takes precedence over /consul/data}
bind-mount-of-root:
  nodes: {a: {command: agent -server -bootstrap -client=0.0.0.0, volume: /consul/data, volume_is_roots: true}}
  differences: {exited: the image does not start as root and cannot change the owner}

# ---- Several containers ----
server-and-client:
  nodes:
    a: {command: agent -server -ui -node=a -bootstrap-expect=1 -client=0.0.0.0}
    b: {command: agent -node=b -retry-join=a}
client-with-a-recursor:
  nodes:
    a: {command: agent -server -node=a -bootstrap -datacenter=south, volume: /consul/data}
    b:
      command: >
        agent -retry-join a -ui -data-dir=/consul/data -config-dir=/consul/config -client 0.0.0.0 -node b
        -recursor 10.99.0.1
      volume: /consul/data
      files: {/consul/config/agent.json: '{"datacenter": "south", "advertise_addr": "10.99.0.3"}'}
client-in-a-mounted-file:
  services: [cache]
  nodes:
    a: {command: agent -server -bootstrap-expect=1}
    b:
      command: agent
      environment: {CONSUL_LOCAL_CONFIG: '{"leave_on_terminate": true}', CONSUL_BIND_INTERFACE: eth0}
      files: {/consul/config/agent.json: '{"retry_join": ["a"], "service": {"name": "cache", "port": 7003}}'}
development-cluster:
  voters: [a, b]
  restarts: false
  nodes:
    a: {environment: {CONSUL_BIND_INTERFACE: eth0}}
    b: {command: agent -dev -join=10.99.0.2, environment: {CONSUL_BIND_INTERFACE: eth0}}
three-servers-that-list-each-other:
  voters: [a, b, c]
  nodes:
    a: &listing
      command: >
        agent -server -bootstrap-expect=3 -ui -client 0.0.0.0 -retry-join=10.99.0.2 -retry-join=10.99.0.3
        -retry-join=10.99.0.4
      environment: {CONSUL_LOCAL_CONFIG: '{"skip_leave_on_interrupt": true}'}
    b: *listing
    c: *listing
two-servers-and-one-address:
  voters: [a, b]
  nodes:
    a: {command: agent -ui -server -bind=10.99.0.2 -bootstrap-expect=2}
    b: {command: agent -ui -server -bind=10.99.0.3 -bootstrap-expect=2 -retry-join=10.99.0.2}
compose-demo:
  voters: [a, b, c]
  nodes:
    a: {command: agent -server -bootstrap-expect 3 -ui -client 0.0.0.0}
    b: &server {command: agent -server -retry-join a -client 0.0.0.0}
    c: *server
    d: {command: agent -retry-join a -client 0.0.0.0}
double-dashes:
  voters: [a, b, c]
  nodes:
    a: {command: agent --server=true --bootstrap-expect=3 --client=0.0.0.0 -ui, environment: &eth0 {CONSUL_BIND_INTERFACE: eth0}}
    b: &dashes {command: agent --server=true --client=0.0.0.0 --join 10.99.0.2, environment: *eth0}
    c: *dashes
    d: {command: agent --server=false --client=0.0.0.0 --join 10.99.0.2, environment: *eth0}
script-that-calls-the-entry-point:
  voters: [a, b]
  nodes:
    a: {command: sh /start.sh -bootstrap, files: &script {/start.sh: 'exec /usr/local/bin/docker-entrypoint.sh agent -server -bind 0.0.0.0
      "$@" -disable-host-node-id -advertise ''{{ GetInterfaceIP "eth0" }}'''}}
    b: {command: sh /start.sh -retry-join a, files: *script}

# ---- The binary, as a systemd unit starts it ----
unit-with-flags:
  nodes:
    a:
      <<: &host {entry_point: consul, user: root, hostname: true, volume: /opt/consul}
      command: agent --server --bootstrap --data-dir=/opt/consul -advertise=127.0.0.1
unit-with-mesh-settings:
  nodes:
    a:
      <<: &unit {<<: *host, command: agent -config-dir=/etc/consul.d/}
      files:
        /etc/consul.d/consul.hcl: |
          server = true
          bootstrap_expect = 1
          ui = true
          data_dir = "/opt/consul"
          connect { enabled = true }
          ports {
            grpc = 8502
            dns = 53
          }
unit-with-acls:
  nodes:
    a:
      <<: *unit
      files:
        /etc/consul.d/consul.hcl: |
          data_dir = "/opt/consul"
          server = true
          bootstrap = true
          acl = {
            enabled = true
            default_policy = "deny"
            enable_token_persistence = true
          }
unit-with-autopilot-and-capitals:
  nodes:
    a:
      <<: *unit
      files:
        /etc/consul.d/consul.hcl: |
          datacenter = "Home-Lab"
          data_dir = "/opt/consul/data"
          client_addr = "0.0.0.0" # for the UI
          server = true
          bootstrap_expect = 1
          autopilot {
            cleanup_dead_servers = false
            last_contact_threshold = "750ms"
            max_trailing_logs = 400
            min_quorum = 3
          }
unit-of-a-tutorial-client:
  services: [mail]
  nodes:
    a:
      <<: *unit
      files: {/etc/consul.d/server.json: '{"data_dir": "/opt/consul", "server": true, "bootstrap_expect": 1}'}
    b:
      <<: *unit
      files:
        /etc/consul.d/consul.hcl: |
          data_dir = "/opt/consul"
          retry_join = ["a"]
        /etc/consul.d/mail.json: '{"service": {"name": "mail", "port": 7004, "tags": ["inbound"]}}'
units-of-three-servers:
  voters: [a, b, c]
  nodes:
    a: &templated
      <<: *unit
      files:
        /etc/consul.d/server.hcl: |
          server = true
          client_addr = "0.0.0.0"
          advertise_addr = "{{GetInterfaceIP \"eth0\"}}"
          bind_addr = "{{GetInterfaceIP \"eth0\"}}"
          bootstrap_expect = 3
          data_dir = "/opt/consul"
          log_level = "warn"
          retry_join = ["a", "b", "c"]
          encrypt = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY="
          rejoin_after_leave = true
          dns_config {
            enable_truncate = true
            only_passing = true
          }
    b: *templated
    c: *templated
