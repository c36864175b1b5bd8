"""The output of ``checks list`` for the built-in checks, which are not imported for it.

Written by tools/make_docs.py: change the checks, and run it again.
"""

# ruff: noqa: E501

TABLE = """\
code   name                     severity  title
-----  -----------------------  --------  -----------------------------------------------------------------------------------------------------------
AC001  account-jwt-missing      error     The JWT of an account is missing on some nodes, or the JWT of the Symphony account on all nodes
AC002  account-jwt-differs      warning   The nodes hold different JWTs of one account
AC003  account-jwt-invalid      error     A file in a resolver directory is not a valid JWT of its account
AC004  account-no-jetstream     error     The JWT of an account does not allow JetStream: its buckets cannot be created
AC005  account-orphan-data      warning   A node has orphaned JetStream data of an unknown account
AC006  resolver-fetch-off       warning   A server was reloaded since its start: it does not fetch missing account JWTs until it restarts
AC007  account-limit            error     An account has as many clients, streams or consumers as its JWT allows, or nearly
AC008  account-not-served       error     An account has streams that its users cannot reach
AC009  signing-key-retired      error     Accounts are signed by a key that the operator JWT does not list
AC010  resolver-directory       error     A server cannot store account JWTs in its resolver directory
AC011  account-import-broken    error     Mirrors of streams in another account lack the export or import that they need
CF001  config-unreadable        error     symphony.config or nats.config is missing or invalid, so the server does not start
CF002  jetstream-disabled       error     JetStream is off on a node: the node has no replicas
CF003  jetstream-limits         warning   The JetStream limits are not set, too small for the stored data, above the disk, or different between nodes
CF004  resolver-type            error     The account resolver does not have type full, or has no directory
CF005  resolver-interval        info      The resolver interval is above 2 minutes, or differs between nodes
CF006  setup-incomplete         error     An instance still shows the setup wizard: its configuration contains no identity
CF007  port-clash               error     Two nodes on one host use the same port, or a node uses a port twice
CF008  config-drift             error     A key of symphony.config differs between nodes; only network.uiport may differ
CF009  nats-config-drift        warning   nats.config differs between nodes in more than addresses, paths and the cluster block
CF010  config-pitfall           warning   nats.config contains a value that the server interprets in an unexpected way
CF011  config-not-loaded        warning   A server runs with a former nats.config: the file has changed since, or the server refused to reload it
CF012  advertise-address        warning   A node advertises the client or route address of another node
CF013  placement-tags           error     The server tags of the nodes do not allow enough replicas
CF014  next-start-separates     error     A node will leave the cluster at its next start, because nats.config was changed
CO001  consumer-stalled         warning   A consumer delivers nothing while messages wait: its limit of unacknowledged messages is reached
CO002  consumer-unhealthy       error     A consumer has no leader, has missing replicas, or delivers nothing to a waiting client
CO003  consumers-abandoned      warning   Many consumers on a stream that no client uses
CO004  messages-redelivered     warning   A consumer delivers the same messages repeatedly, because its client does not acknowledge them
DL001  standalone-streams       critical  A node has streams that the meta group does not know; the server will delete them
DL002  empty-majority           critical  Nodes with empty stores would outvote the only nodes with data
DL003  last-copy                critical  The only complete copy of a stream is on a node that is down or was removed
DL004  store-change-pending     critical  nats.config contains another store_dir than the running server uses: the server will start empty
DL005  mixed-restore            critical  The stores are from different times: the newest data would be rolled back
DL006  streams-deleted          error     A server deleted streams or consumers that a new meta group did not know
DL007  runs-alone               critical  A node of a cluster runs without its cluster: it does not serve its replicated streams
EX001  cluster-info-disagrees   warning   cirata.services.cluster.info returns the wrong number of replicas to extensions
ID001  operator-mismatch        critical  The nodes have different operators: split brain
ID002  system-account-mismatch  critical  The nodes have different system accounts: JetStream cannot form one meta group
ID003  preload-mismatch         critical  resolver_preload differs between nodes
ID004  wizard-per-node          critical  The setup wizard ran separately on a node: its identity differs from the other nodes
ID005  jwt-invalid              error     A JWT in a configuration file is damaged, of the wrong kind, or signed by an untrusted key
ID006  jwt-expiry               error     The JWT of an operator, an account or the given credentials has expired, is not valid yet, or expires soon
ID007  identity-rejected        critical  A node rejects a user that other nodes accept
JS001  replicas-too-low         error     A stream on disk has too few replicas for the size of the cluster
JS002  stream-dir-missing       error     A node has no files of a stream that it should store
JS003  replica-unhealthy        error     A replica of a stream is offline, unreachable, far behind or missing
JS004  stream-leaderless        critical  A stream has no leader: the servers refuse writes to it
JS005  system-bucket-missing    error     One of the seven system buckets of Symphony does not exist
JS006  meta-leaderless          critical  The meta group has no leader, or the servers report different leaders
JS007  meta-ghost-peer          warning   A removed node is still a peer of the meta group
JS008  mirror-unhealthy         warning   A mirror or a stream with sources is disconnected from its origin, reports an error, or is behind
JS009  storage-nearly-full      warning   A JetStream limit, an account limit, a stream limit or the disk is nearly reached
JS010  config-split             error     The on-disk configuration of a stream differs from the live one or between nodes
JS011  replicas-too-high        info      A stream has more replicas than the cluster needs, or more than it has nodes
JS012  leader-moves             info      The leader of a stream or of the meta group changed during the diagnosis
JS013  store-not-used           critical  Streams are in a directory that no server uses
JS014  store-shared             critical  Two servers use one store directory: they overwrite each other's data
JS015  store-temporary          warning   JetStream stores its data in a temporary directory: it is lost at the next reboot
JS016  replica-diverged         error     The replicas of a stream have different messages, and do not synchronise
JS017  store-failure            error     A running server cannot read or write its store, or is too old for one of its streams
JS018  members-missing          error     A running node is not a peer of the meta group, or a stream has fewer members than replicas
JS019  meta-leader-unstable     warning   The meta group elects a new leader repeatedly
JS020  store-not-mounted        error     A node stores its data on the wrong disk, because the disk for it is not mounted
JS021  store-mount-temporary    warning   A node will start without its data after a reboot, because its disk is not in /etc/fstab
JS022  scaling-unfinished       warning   The doctor began to change the replicas of a stream, and did not finish
K8001  container-restarting     error     The container of a node does not start, restarts repeatedly, or ran out of memory
K8002  volume-not-persistent    error     The JetStream store of a container is not on a persistent volume
K8003  pods-on-one-machine      warning   So many pods are on one machine or in one zone that its loss stops the cluster
K8004  no-disruption-budget     warning   No PodDisruptionBudget protects the pods of the cluster
K8005  liveness-needs-quorum    error     A liveness probe kills nodes that wait for a quorum
K8006  service-not-sticky       warning   A Service spreads WebSocket connections over pods without session affinity
K8007  pod-name-not-stable      error     A server gets a new name with each restart of its pod, because the pod is not in a StatefulSet
K8008  start-needs-quorum       error     Pods become ready only with a quorum, but cannot form one before they are ready
K8009  ingress-backend          error     An Ingress forwards to a missing port of the nodes, or with the wrong protocol
LB001  lb-node-missing          warning   A load balancer does not use one of the nodes, or forwards to an address that is not a node
LB002  lb-websocket-not-sticky  error     A load balancer distributes WebSocket connections without session affinity
LB003  lb-websocket-upgrade     error     A load balancer does not forward WebSocket handshakes to the nodes
LB004  lb-nats-not-passthrough  warning   A load balancer forwards NATS client ports as HTTP instead of TCP
LG001  log-quorum-wait          warning   The log of a node still reports that JetStream has no quorum
LG002  log-account-jetstream    warning   The log of a node still reports that JetStream is not enabled for an account (err_code 10039)
LG003  log-kv-create-failed     warning   The log of a node still reports 'failed to create KV': a bucket cannot be created
LG004  log-route-errors         warning   The log of a node still reports route errors
QU001  quorum-lost              critical  Less than a majority of the nodes is up: JetStream refuses writes
QU002  quorum-at-risk           error     Exactly a majority of the nodes is up: if one more fails, all writes stop
QU003  even-cluster             warning   The cluster has an even number of nodes, which adds no fault tolerance
QU004  node-down                error     A node is down; the quorum is not at risk yet
RT001  cluster-name-mismatch    error     cluster.name differs between nodes, or is missing on one: their routes are refused
RT002  route-missing            warning   A node has no configured route to another node of the cluster
RT003  route-unreachable        error     The address of a route is unreachable or is not a route port
RT004  server-name              error     A node has no server_name, or two nodes have the same one
RT005  route-stale              warning   A node has a route to a server that is not a node of the cluster
RT006  route-mesh-partial       error     Two running servers have no route between them
RT007  route-tls                error     Only some nodes use TLS for routes, or the other nodes do not accept a certificate
RT008  route-authorization      error     The user or password for routes differs between nodes, so they refuse each other
RT009  foreign-cluster          critical  A route leads to a server of another cluster: the two clusters are joined
RT010  route-unstable           warning   The route between two running servers breaks repeatedly
SV001  version-skew             warning   Servers of the cluster run different versions of nats-server
SV002  clock-skew               warning   The clocks of servers differ by more than a second
SV003  tls-expiry               error     A certificate of a NATS, WebSocket or UI port has expired, is not valid yet, or expires soon
SV004  server-unhealthy         error     A server reports that it is not healthy
SV005  slow-consumers           warning   A server disconnects clients or routes that read too slowly
SV006  server-limit             error     A server is at its limit of client connections, open files, JetStream requests, or replicated streams
SV007  disk-stalled             error     A server waits for its disk: for seconds at a time, or for a large part of the time
SV008  server-crashing          error     A server crashes or is killed repeatedly, and its service starts it again
SV009  server-stalled           error     A server stalls for seconds at a time, because it lacks processor time or its disk is slow
SV010  clients-refused          warning   Clients cannot connect or lose their connection: invalid credentials, or a limit that they exceed
SV011  client-tls               warning   Clients cannot connect, because the TLS handshake fails
SV012  memory-limit             warning   A server uses nearly all the memory that it may use: Linux kills it at the limit
SV013  client-permissions       warning   Clients lack the permission to publish or subscribe to a subject that they use
SV014  changes-not-applied      error     A server no longer applies changes to streams and consumers
UI001  ui-unhealthy             error     The UI port of an instance does not respond, or reports that the instance is degraded or not ready
UI002  ui-origin-refused        warning   The nodes refuse browsers, because the address of the user interface is not allowed for WebSockets

113 checks. Show one with: symphony-doctor checks explain CODE"""
