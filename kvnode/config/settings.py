"""The settings, one field each.

A field's name is the file's member; ``--`` and dashes make it the flag, ``KVNODE_`` and capitals the
variable. Units close the name (``_bytes``, ``_ms``, ``_s``) and so do bounds (``_max``).
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from types import MappingProxyType
from typing import Any, Self, get_type_hints

from kvnode.config.declaration import KINDS, Setting, setting

_KIB = 1024
_MIB = 1024 * _KIB
_GIB = 1024 * _MIB

# One for each section of the documentation.
_node = partial(setting, section="Node")
_network = partial(setting, section="Network")
_dns = partial(setting, section="DNS")
_cluster = partial(setting, section="Cluster")
_kubernetes = partial(setting, section="Kubernetes")
_security = partial(setting, section="Security")
_logs = partial(setting, section="Logs")
_limits = partial(setting, section="Limits")
_timing = partial(setting, section="Timing")
_storage = partial(setting, section="Storage")


@dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """Everything that can be set for one node, in the order of the documentation."""

    node_name: str = _node(
        "",
        "Name of this node: stable, unique in the cluster, the pod's name in Kubernetes. "
        "Empty: the host name.",
        consul_flags=("node",),
        consul_json=("node_name",),
    )
    data_dir: str = _node(
        "",
        "Directory of this node's log, state and identity. One process per directory. "
        "Required, except with --dev.",
        form="path",
        consul_json=("data_dir",),
    )
    node_id: str = _node(
        "",
        "Id that the API shows for this node, a UUID; as in Consul's configurations. Empty: the id of its "
        "data, by which the cluster goes in any case: whoever has lost them is a new node.",
        form="uuid",
    )
    node_meta: tuple[str, ...] = _node(
        (),
        "What the catalog tells about this node, key:value; repeatable. None: what the catalog holds stays.",
        form="pair",
        consul_json=("node_meta",),
    )
    datacenter: str = _node(
        "dc1",
        "Name that the API reports as the datacenter; requests for any other are refused.",
        consul_json=("datacenter",),
    )
    config_file: tuple[str, ...] = _node(
        (),
        "File to read settings from: TOML, JSON, or HCL as Consul reads it, by the end of its name; "
        "repeatable, later ones win. A folder means its *.toml, *.json and *.hcl files in order of name. A "
        "missing one is reported and skipped; one that cannot be read stops the start.",
        form="path",
        consul_flags=("config-dir",),
    )
    config_format: str = _node(
        "auto",
        "Format of every --config-file. auto: as the end of its name says.",
        choices=("auto", "toml", "json", "hcl"),
    )
    hcl: tuple[str, ...] = _node(
        (),
        "Settings as HCL or JSON text instead of a file, read after all files; repeatable.",
        form="whole",
        secret=True,
    )
    dev: bool = _node(
        False,
        "A cluster of one for trying things out: loopback only, data in a temporary directory that "
        "is removed at the end (unless --data-dir is given).",
    )
    ui: bool = _node(True, "Serve the web page at /ui/.", consul_json=("ui", "ui_config.enabled"))
    root_key: str = _node(
        "",
        "Key that / stands for: POST / stores a text, GET / answers with this node's name and the text. "
        "Empty: / leads to the web page.",
    )
    root_pods: bool = _node(
        False,
        "With --root-key, GET / looks up all nodes and shows what each of them holds.",
    )
    pid_file: str = _node(
        "",
        "File to write the process id to; removed at the end.",
        form="path",
        consul_json=("pid_file",),
    )

    bind: str = _network(
        "0.0.0.0",
        "Address that the peer port listens on; :: means IPv4 as well.",
        form="host",
        consul_json=("bind_addr",),
    )
    client: str = _network(
        "127.0.0.1",
        "Address that the HTTP port listens on, or several with spaces between them; :: means IPv4 as well. "
        "Without access rules give 0.0.0.0 only where the network is trusted, as inside a Kubernetes "
        "NetworkPolicy.",
        form="hosts",
        consul_json=("client_addr", "addresses.http"),
    )
    http_port: int = _network(
        8500,
        "HTTP port. 0: any free one; -1: no HTTP server.",
        bounds=(-1, 65535),
        consul_json=("ports.http",),
    )
    peer_port: int = _network(
        8300,
        "Port that other nodes talk to. 0: any free one.",
        bounds=(0, 65535),
        consul_flags=("server-port",),
        consul_json=("ports.server",),
    )
    advertise: str = _network(
        "",
        "Host, or host:port, at which other nodes reach this one. A name is looked up again at each "
        "connection. Empty: the bind address, or this machine's own address when that is 0.0.0.0.",
        form="address",
        consul_json=("advertise_addr",),
    )

    dns_port: int = _dns(
        8600,
        "Port that answers DNS questions for services and nodes, UDP and TCP. Where it is taken the node "
        "starts without, and says so. 0: any free one; -1: no DNS, the default with --tls-verify-clients.",
        bounds=(-1, 65535),
        consul_json=("ports.dns",),
    )
    dns_client: str = _dns(
        "",
        "Address that the DNS port listens on, or several. Empty: that of --client.",
        form="hosts",
        consul_json=("addresses.dns",),
    )
    dns_domain: str = _dns(
        "consul",
        "Domain that the names are in. Consul's domain means this one, unless --join-srv needs the "
        "Kubernetes cluster's.",
        form="host",
    )
    dns_alt_domain: str = _dns(
        "",
        "Another domain with the same names.",
        form="host",
        consul_flags=("alt-domain",),
        consul_json=("alt_domain",),
    )
    dns_recursors: tuple[str, ...] = _dns(
        (),
        "DNS servers to ask for all other names, host or host:port; repeatable. None: such questions are "
        "refused.",
        form="address",
        consul_flags=("recursor",),
        consul_json=("recursors",),
    )
    dns_recursor_timeout_s: float = _dns(
        2.0,
        "How long each of them may take. 0: 2 s.",
        unit="s",
        bounds=(0, 3600),
        consul_json=("dns_config.recursor_timeout",),
    )
    dns_only_passing: bool = _dns(
        False,
        "Leave out instances with a check that warns, not only those with a critical one.",
        consul_json=("dns_config.only_passing",),
    )
    dns_node_ttl_s: float = _dns(
        0.0,
        "For how long others may keep the address of a node.",
        unit="s",
        bounds=(0, 2_147_483_647),
        consul_json=("dns_config.node_ttl",),
    )
    dns_service_ttl: tuple[str, ...] = _dns(
        (),
        "The same for services, name:duration; repeatable. web*:10s is for all that begin so, *:5s for all.",
        form="ttl",
        consul_json=("dns_config.service_ttl",),
    )
    dns_soa_min_ttl_s: float = _dns(
        0.0,
        "The same for the answer that there is no such name.",
        unit="s",
        bounds=(0, 2_147_483_647),
        consul_json=("dns_config.soa.min_ttl",),
    )
    dns_a_record_limit: int = _dns(
        0,
        "Addresses in one answer; 0: as many as fit.",
        bounds=(0, 1_000_000),
        consul_json=("dns_config.a_record_limit",),
    )
    dns_udp_answer_limit: int = _dns(
        3,
        "Records in an answer over UDP to a client without EDNS; at most 8.",
        bounds=(0, 1_000_000),
        consul_json=("dns_config.udp_answer_limit",),
    )
    dns_enable_truncate: bool = _dns(
        False,
        "Mark answers that do not hold everything, so that clients ask again over TCP.",
        consul_json=("dns_config.enable_truncate",),
    )
    dns_allow_stale: bool = _dns(
        True,
        "Answer from this node's copy, also while there is no leader. Off: each question asks the leader.",
        consul_json=("dns_config.allow_stale",),
    )
    dns_max_stale_s: float = _dns(
        315_360_000.0,
        "How old that copy may be.",
        unit="s",
        bounds=(0, 10_000_000_000),
        consul_json=("dns_config.max_stale",),
    )

    bootstrap_expect: int = _cluster(
        0,
        "Number of nodes that found the cluster together. Used once, on empty directories; a node "
        "that holds data ignores it. 0: never found one, only join.",
        bounds=(0, 99),
        consul_json=("bootstrap_expect",),
    )
    bootstrap: bool = _cluster(
        False,
        "Found a cluster of one; the same as --bootstrap-expect=1.",
        consul_json=("bootstrap",),
    )
    serf_port: int = _cluster(
        0,
        "Consul's gossip port, where no node listens here. Its manifests join there, so an address of "
        "--retry-join with it is tried at --peer-port as well. 0: 8301.",
        bounds=(-1, 65535),
        consul_flags=("serf-lan-port",),
        consul_json=("ports.serf_lan",),
    )
    read_replica: bool = _cluster(
        False,
        "Join as a read replica: a copy of the data that takes every request, never votes, never leads and "
        "counts in no majority. Looked at when the node joins; it stays what it joined as.",
        consul_flags=("non-voting-server",),
        consul_json=("read_replica", "non_voting_server"),
    )
    server: bool = _cluster(
        True,
        "Off, as for Consul's agents beside programs: join as a read replica. A node that founds a cluster "
        "is a server all the same.",
        consul_json=("server",),
    )
    read_replica_grace_s: float = _cluster(
        3600.0,
        "How long a read replica must have been silent before the leader removes it; it joins anew when it "
        "comes back. 0: never.",
        unit="s",
        bounds=(0, 31_536_000),
    )
    retry_join: tuple[str, ...] = _cluster(
        (),
        "Host, or host:port, of another node; repeatable. One name with the addresses of all nodes will do. "
        "The port is --peer-port when not given.",
        form="address",
        consul_flags=("join",),
        consul_json=("retry_join", "start_join"),
    )
    join_srv: str = _cluster(
        "",
        "Full name whose SRV records list the nodes, such as "
        "_raft._tcp.kvnode.default.svc.cluster.local.",
        form="host",
    )
    domain: str = _cluster(
        "cluster.local",
        "Domain of the Kubernetes cluster: completes a --join-srv name that ends in .svc.",
        form="host",
        consul_json=("domain",),
    )
    dns_servers: tuple[str, ...] = _cluster(
        (),
        "DNS servers to ask, host or host:port; repeatable. None: those of /etc/resolv.conf.",
        form="address",
    )

    kubernetes_statefulset: str = _kubernetes(
        "",
        "Name of the StatefulSet that this node is a pod of. Members that it is scaled down by are then "
        "removed from the cluster. Needs a service account with a Role that may get this one object. "
        "Empty: the API server is not asked for anything.",
    )
    kubernetes_namespace: str = _kubernetes(
        "",
        "Its namespace. Empty: the service account's.",
    )
    kubernetes_first_ordinal: int = _kubernetes(
        0,
        "Lowest ordinal of the StatefulSet (spec.ordinals.start). A pod whose ordinal is not among the first "
        "--bootstrap-expect ones never founds a cluster.",
        bounds=(0, 1_000_000),
    )
    kubernetes_api: str = _kubernetes(
        "",
        "Address of the API server, https://host:port; http:// for a proxy beside the node, which gets no "
        "token. Empty: what Kubernetes tells every pod (KUBERNETES_SERVICE_HOST and _PORT).",
        form="url",
    )
    kubernetes_credentials: str = _kubernetes(
        "/var/run/secrets/kubernetes.io/serviceaccount",
        "Folder of the service account, with the files token, ca.crt and namespace; read again for each "
        "call.",
        form="path",
    )
    kubernetes_leader_label: bool = _kubernetes(
        False,
        "Show on this node's pod, by the label kvnode/leader (true, false), whether it leads: for a Service "
        "that selects the leader. The Role must let it patch pods. Needs --kubernetes-statefulset.",
    )
    kubernetes_services: bool = _kubernetes(
        False,
        "Copy the namespace's Services with the annotation consul.hashicorp.com/service-sync: true into the "
        "registry. The Role must let it list services and endpointslices. Needs --kubernetes-statefulset.",
    )
    removal_timeout_s: float = _kubernetes(
        30.0,
        "How long a stopping node that was scaled away, or told to leave, waits until it is removed, "
        "besides --shutdown-s. Keep the sum below the pod's grace period.",
        unit="s",
        bounds=(0, 3600),
    )
    scaled_away_grace_s: float = _kubernetes(
        15.0,
        "How long a member that was scaled away must have been silent before the leader removes it; for "
        "pods that died before they could ask for it.",
        unit="s",
        bounds=(1, 86_400),
    )

    tls_cert_file: str = _security(
        "",
        "This node's certificate, PEM, followed by its intermediates. With it both ports speak TLS. It "
        "must be good for servers and for clients, and for the host in --advertise or for "
        "--tls-server-name. Read again when it changes.",
        form="path",
        consul_json=("cert_file", "tls.defaults.cert_file", "tls.internal_rpc.cert_file"),
    )
    tls_key_file: str = _security(
        "",
        "The certificate's private key, PEM, without a pass phrase. Read again when it changes.",
        form="path",
        consul_json=("key_file", "tls.defaults.key_file", "tls.internal_rpc.key_file"),
    )
    tls_ca_file: str = _security(
        "",
        "Certificates, PEM, that every other node's must lead to, and those of HTTP clients. Several while "
        "one CA replaces another. Read again when it changes.",
        form="path",
        consul_json=("ca_file", "tls.defaults.ca_file", "tls.internal_rpc.ca_file"),
    )
    tls_server_name: str = _security(
        "",
        "Name that every node's certificate must be for, whatever address it is dialled at. Empty: the host "
        "that is dialled.",
        form="host",
        consul_json=("server_name", "tls.defaults.server_name"),
    )
    tls_peers: str = _security(
        "require",
        "What the certificate means for the peer port. require: TLS only; prefer: TLS where the other end "
        "has it, plain connections too, for the time of a change; off: the certificate is for the HTTP port "
        "alone.",
        choices=("require", "prefer", "off"),
    )
    tls_min_version: str = _security(
        "tls12",
        "Oldest TLS version that the HTTP port and the peer port accept. Consul's TLSv1_3 is understood; "
        "versions before 1.2 mean tls12.",
        choices=("tls12", "tls13"),
        consul_json=(
            "tls_min_version", "tls.defaults.tls_min_version", "tls.internal_rpc.tls_min_version",
            "tls.https.tls_min_version",
        ),
    )  # fmt: skip
    tls_http: bool = _security(
        True,
        "Speak HTTPS on the HTTP port. Without effect while there is no --tls-cert-file.",
    )
    tls_verify_clients: bool = _security(
        False,
        "Serve only HTTP clients that show a certificate of --tls-ca-file. The routes under /health/ stay "
        "open, since probes show none.",
        consul_json=(
            "verify_incoming", "verify_incoming_https", "tls.defaults.verify_incoming",
            "tls.https.verify_incoming",
        ),
    )  # fmt: skip
    peer_secret_file: str = _security(
        "",
        "File with the secret that all nodes share, 16 characters or more: whoever cannot prove it is "
        "refused on the peer port. Several lines: the first proves, all are accepted. Read again when it "
        "changes.",
        form="path",
    )
    peer_secret: str = _security(
        "",
        "The secret itself, rather as the variable than as a flag, which every user of the machine can read. "
        "Without effect beside --peer-secret-file.",
        consul_flags=("encrypt",),
        consul_json=("encrypt",),
        secret=True,
    )

    http_allowed_origins: tuple[str, ...] = _security(
        (),
        "Origin of a web page that may send writes, such as https://admin.example.com; repeatable. * allows "
        "every page. Other cross-origin writes from browsers are rejected with 403.",
        form="origin",
    )
    http_allow_write_from: tuple[str, ...] = _security(
        (),
        "Network from which HTTP clients may send writes, such as 10.0.0.0/8; repeatable. None: any address.",
        form="cidr",
        consul_flags=("allow-write-http-from",),
        consul_json=("http_config.allow_write_http_from",),
    )
    http_block_endpoints: tuple[str, ...] = _security(
        (),
        "Path prefix that this node rejects with 403, such as /v1/acl; repeatable.",
        form="endpoint",
        consul_json=("http_config.block_endpoints",),
    )
    http_response_headers: tuple[str, ...] = _security(
        (),
        "Header to add to every HTTP response, as Name:value; repeatable. For CORS or HSTS, for example.",
        form="header",
        consul_json=("http_config.response_headers",),
    )

    acl_enabled: bool = _security(
        False,
        "Ask the access rules for every request. The same on all nodes.",
        consul_json=("acl.enabled", "acl_datacenter"),
    )
    acl_default_policy: str = _security(
        "allow",
        "What holds where no rule of a token says anything. warn: allow it, and log what deny would refuse, "
        "once for each token and kind of access.",
        choices=("allow", "warn", "deny"),
        consul_json=("acl_default_policy", "acl.default_policy"),
    )
    acl_initial_management: str = _security(
        "",
        "Secret of a token that may do everything, beside those that are stored; rather as the variable than "
        "as a flag.",
        consul_json=("acl_master_token", "acl.tokens.master", "acl.tokens.initial_management"),
        secret=True,
    )
    acl_audit: str = _security(
        "refused",
        "What the log tells of access, by the accessor of its token. refused: requests that were refused, "
        "and changes of the cluster and of access rules; writes: every write as well; off: nothing.",
        choices=("off", "refused", "writes"),
    )
    acl_default_token: str = _security(
        "",
        "Secret of the token that holds for requests without one. Empty: the anonymous token.",
        consul_json=("acl_token", "acl.tokens.default"),
        secret=True,
    )
    acl_dns_token: str = _security(
        "",
        "Secret of the token that DNS queries use. Empty: the same as for HTTP requests without a token.",
        consul_json=("acl.tokens.dns",),
        secret=True,
    )
    acl_enable_key_list_policy: bool = _security(
        False,
        "To list keys needs a rule with list or write for the prefix; else what may be read is listed.",
        consul_json=("acl_enable_key_list_policy", "acl.enable_key_list_policy"),
    )

    log_level: str = _logs(
        "info",
        "Least severe event that is logged. Read again on SIGHUP.",
        choices=("trace", "debug", "info", "warn", "error"),
        consul_json=("log_level",),
    )
    log_format: str = _logs(
        "auto",
        "json: one object per line; text: coloured key=value; auto: text on a terminal, else json.",
        choices=("auto", "json", "text"),
    )
    log_file: str = _logs(
        "",
        "File that gets every log line too, besides stderr. A folder, or a name that ends in /, means "
        "kvnode.log inside it.",
        form="path",
        consul_json=("log_file",),
    )

    value_bytes_max: int = _limits(
        512 * _KIB,
        "Largest value.",
        unit="bytes",
        bounds=(1, 8 * _MIB),
        consul_json=("limits.kv_max_value_size",),
    )
    key_bytes_max: int = _limits(4096, "Longest key.", unit="bytes", bounds=(1, 64 * _KIB))
    txn_bytes_max: int = _limits(
        512 * _KIB,
        "Largest body of one transaction.",
        unit="bytes",
        bounds=(1, 8 * _MIB),
        consul_json=("limits.txn_max_req_len",),
    )
    txn_ops_max: int = _limits(128, "Operations of one transaction.", bounds=(1, 4096))
    txn_read_bytes_max: int = _limits(
        4 * _MIB,
        "Keys and values that the gets of one transaction may return in all.",
        unit="bytes",
        bounds=(1 * _KIB, 6 * _MIB),
    )
    event_bytes_max: int = _limits(
        512,
        "Name, payload and filters of one event.",
        unit="bytes",
        bounds=(1, 9 * _KIB),
    )
    list_bytes_max: int = _limits(
        64 * _MIB,
        "Largest answer to a list; a page of keys ends before it.",
        unit="bytes",
        bounds=(1 * _KIB, 1 * _GIB),
    )
    url_bytes_max: int = _limits(
        16 * _KIB,
        "Longest request line; it must hold a percent-encoded key.",
        unit="bytes",
        bounds=(256, 1 * _MIB),
    )
    copy_keys_max: int = _limits(
        5_000, "Keys that one copy or move of a prefix may have.", bounds=(1, 100_000)
    )
    copy_bytes_max: int = _limits(
        16 * _MIB,
        "The same in bytes of keys and values.",
        unit="bytes",
        bounds=(1 * _KIB, 1 * _GIB),
    )
    idempotency_keys_max: int = _limits(
        100_000,
        "Writes with an Idempotency-Key that are remembered; beyond it the oldest are forgotten.",
        bounds=(1, 10_000_000),
    )
    uncommitted_bytes_max: int = _limits(
        64 * _MIB,
        "Bytes of writes that the leader holds before they are committed; more are refused.",
        unit="bytes",
        bounds=(1 * _MIB, 4 * _GIB),
    )
    http_connections_max: int = _limits(
        25_000,
        "HTTP connections at a time, those that wait too; more are told so and closed. At most what the "
        "limit on open files leaves.",
        bounds=(1, 1_000_000),
        consul_json=("limits.http_max_conns",),
    )
    client_connections_max: int = _limits(
        0,
        "HTTP connections that one address may have at a time; more are answered with 429 and closed. "
        "Clients behind one proxy share an address. 0: no limit.",
        bounds=(0, 1_000_000),
        consul_json=("limits.http_max_conns_per_client",),
    )
    client_requests_mode: str = _limits(
        "disabled",
        "What happens when a client sends more requests than --client-reads-per-s or --client-writes-per-s. "
        "enforcing: they are answered with 429; permissive: they are only counted and logged.",
        choices=("disabled", "permissive", "enforcing"),
        consul_json=("limits.request_limits.mode",),
    )
    client_reads_per_s: float = _limits(
        0.0,
        "GET requests a second that one client may send to this node, on average over ten seconds. A client "
        "is a token, or an address where no known token is shown. 0 or less: no limit.",
        bounds=(-1, 10_000_000),
        consul_json=("limits.request_limits.read_rate",),
    )
    client_writes_per_s: float = _limits(
        0.0,
        "The same for PUT, POST and DELETE.",
        bounds=(-1, 10_000_000),
        consul_json=("limits.request_limits.write_rate",),
    )
    streams_max: int = _limits(
        5_000,
        "Endless answers at a time, such as change feeds, each about 16 KiB; more are refused.",
        bounds=(0, 1_000_000),
    )
    upload_bytes_max: int = _limits(
        1024 * _MIB,
        "Largest snapshot archive that may be sent to be restored. While it is received it waits in a file "
        "on the data volume.",
        unit="bytes",
        bounds=(64 * _KIB, 1024 * 1024 * _MIB),
    )

    tick_ms: int = _timing(50, "Length of one tick of the Raft core.", unit="ms", bounds=(1, 1000))
    heartbeat_ms: int = _timing(
        100,
        "How often a leader says that it is there; a multiple of --tick-ms.",
        unit="ms",
        bounds=(1, 60_000),
    )
    election_timeout_ms: int = _timing(
        1000,
        "Silence of the leader after which the others vote; each node adds up to as much again by "
        "chance. At least three times --heartbeat-ms.",
        unit="ms",
        bounds=(3, 600_000),
    )
    read_mode: str = _timing(
        "quorum",
        "How a leader makes sure that ordinary reads show the newest state. quorum: it asks the other nodes, "
        "once for all reads that wait. lease: it relies on their promise, renewed with each heartbeat, to "
        "elect nobody else for half of --election-timeout-ms. That is faster, and trusts the leader's clock "
        "not to stand still. Reads with ?consistent always ask.",
        choices=("quorum", "lease"),
    )
    leader_wait_s: float = _timing(
        7.0,
        "How long a request waits for a leader before it is refused.",
        unit="s",
        bounds=(0, 600),
        consul_json=("performance.rpc_hold_timeout",),
    )
    request_timeout_s: float = _timing(
        10.0,
        "How long a write may take from the leader's log to a majority's, or a request that was forwarded "
        "to the leader; then its outcome is unknown.",
        unit="s",
        bounds=(0.1, 600),
    )
    shutdown_s: float = _timing(
        20.0,
        "How long a stop may take: leadership is handed over and requests are finished. Keep it below "
        "the pod's grace period.",
        unit="s",
        bounds=(0, 3600),
    )
    majority_wait_s: float = _timing(
        5.0,
        "How long a node that gets SIGTERM goes on serving while the other voters that are up and have "
        "caught up are no majority, besides --shutdown-s; 0: not at all. It waits neither when all of them "
        "stop nor after SIGINT, and a second signal ends it at once. Keep the sum below the pod's grace "
        "period.",
        unit="s",
        bounds=(0, 3600),
    )
    old_data_keep_s: float = _timing(
        7 * 86_400.0,
        "How long a node that the cluster had removed, and that joined again, keeps its old data. Only the "
        "newest of several are kept.",
        unit="s",
        bounds=(0, 100 * 365 * 86_400),
    )
    session_ttl_min_s: float = _timing(
        10.0,
        "Shortest time to live that a session may ask for.",
        unit="s",
        bounds=(0, 86_400),
        consul_json=("session_ttl_min",),
    )
    node_failure_s: float = _timing(
        60.0,
        "How long the leader may not hear a member before its check serfHealth turns critical, which ends "
        "the sessions that depend on it. Longer than a restart takes.",
        unit="s",
        bounds=(1, 86_400),
    )
    dead_server_grace_s: float = _timing(
        86_400.0,
        "Silence after which a member is removed, while the autopilot's CleanupDeadServers is on and only "
        "where no StatefulSet is known; 0: never. Of the voters fewer than half, rounded down, are given up.",
        unit="s",
        bounds=(0, 31_536_000),
    )
    finalize_after_s: float = _timing(
        3_600.0,
        "For how long all members must have run a newer version until the cluster uses what only that one "
        "understands. Before, every node can go back to the version before. 0: until "
        "`kvnode operator upgrade finalize`.",
        unit="s",
        bounds=(0, 31_536_000),
    )
    key_ttl_min_s: float = _timing(
        1.0,
        "Shortest time to live that a key may ask for.",
        unit="s",
        bounds=(0, 86_400),
    )
    idempotency_window_s: float = _timing(
        600.0,
        "For how long a write with an Idempotency-Key is remembered, at least, unless there are too many.",
        unit="s",
        bounds=(1, 604_800),
    )
    discovery_interval_s: float = _timing(
        1.0,
        "Pause between two look-ups of the other nodes, while one is missing.",
        unit="s",
        bounds=(0.05, 3600),
    )

    log_entries_max: int = _storage(
        20_000,
        "Log entries kept once they are in the state; above it the older half is dropped. A node that "
        "was away for longer gets a snapshot.",
        bounds=(2, 100_000_000),
    )
    log_bytes_max: int = _storage(
        32 * _MIB,
        "The same in bytes; never more than a quarter of the volume.",
        unit="bytes",
        bounds=(64 * _KIB, 64 * _GIB),
    )
    history_entries_max: int = _storage(
        100_000,
        "Changes of keys kept as history, for ?history, ?as_of and for feeds that resume; the oldest are "
        "forgotten. 0: no history, and feeds only from now on. The leader's setting counts.",
        bounds=(0, 100_000_000),
    )
    history_bytes_max: int = _storage(
        64 * _MIB,
        "The same in bytes, counted with the old values; never more than a 32nd of the volume. "
        "0: no history.",
        unit="bytes",
        bounds=(0, 64 * _GIB),
    )
    heal_corruption: bool = _storage(
        False,
        "When this node's data are found damaged at start, and a quorum of the others confirms a leader: "
        "set them aside (nothing is deleted), join as a new member, copy the leader's data. "
        "Once per directory. Otherwise such a node refuses to start.",
    )
    write_buffer_bytes: int = _storage(
        16 * _MIB,
        "RocksDB's write buffer; never more than a 64th of the volume.",
        unit="bytes",
        bounds=(64 * _KIB, 4 * _GIB),
    )
    block_cache_bytes: int = _storage(
        32 * _MIB,
        "RocksDB's block cache.",
        unit="bytes",
        bounds=(64 * _KIB, 64 * _GIB),
    )
    recent_keys_bytes: int = _storage(
        272 * _MIB,
        "Keys that are kept in memory as they were last read or written; never more than the machine or the "
        "container has beyond 512 MiB.",
        unit="bytes",
        bounds=(0, 64 * _GIB),
    )

    @classmethod
    def of(cls, config: Config, **own: Any) -> Self:
        """Take over every setting of ``config``: for a part's class that adds values of its ``own``."""
        return cls(**({name: getattr(config, name) for name in SETTINGS} | own))


def _declared() -> Mapping[str, Setting]:
    hints = get_type_hints(Config)
    return MappingProxyType(
        {
            field.name: Setting(
                name=field.name,
                kind=KINDS[hints[field.name]],
                default=field.default,
                **field.metadata,
            )
            for field in dataclasses.fields(Config)
        }
    )


SETTINGS: Mapping[str, Setting] = _declared()
"""Every setting by name, in the order of the documentation."""
