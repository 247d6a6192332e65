# What the cluster of a kept state holds: every kind of data, in unusual forms. The requests are made in this order, at the
# first server unless `at` names another agent; {NAME} stands for the session of that name, or for a
# certificate of the cluster's. The secrets protect nothing.
- {PUT: kv/app/greeting, body: ave}
- {PUT: 'kv/app/bytes?flags=18446744073709551615', body: !!binary "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4\nOTo7PD0+P0BBQkNERUZHSElKS0xNTk9QUVJTVFVWV1hZWltcXV5fYGFiY2RlZmdoaWprbG1ub3Bx\n\
    cnN0dXZ3eHl6e3x9fn+AgYKDhIWGh4iJiouMjY6PkJGSk5SVlpeYmZqbnJ2en6ChoqOkpaanqKmq\nq6ytrq+wsbKztLW2t7i5uru8vb6/wMHCw8TFxsfIycrLzM3Oz9DR0tPU1dbX2Nna29zd3t/g4eLj\n\
    5OXm5+jp6uvs7e7v8PHy8/T19vf4+fr7/P3+/w==\n"}
- {PUT: kv/app/empty, body: ''}
- {PUT: kv/app/folder/, body: ''}
- {PUT: kv/app/unicode%20%C3%A4%2Fx%3Fy, body: ümlaut}
- {PUT: kv/UPPER/lower, body: '1'}
- {PUT: kv/gone/one, body: '1'}
- {DELETE: kv/gone/one}
- {PUT: 'kv/many/000?flags=0', body: v0}
- {PUT: 'kv/many/001?flags=1', body: v1}
- {PUT: 'kv/many/002?flags=2', body: v2}
- {PUT: 'kv/many/003?flags=3', body: v3}
- {PUT: 'kv/many/004?flags=4', body: v4}
- {PUT: 'kv/cas?cas=0', body: first}
- {PUT: txn, body: [{KV: {Verb: set, Key: txn/a, Value: QQ==, Flags: 7}}, {Node: {Verb: set, Node: {Node: by-txn, Address: 127.77.92.99, ID: aaaaaaaa-1111-2222-3333-444444444444,
    Meta: {a: b}}}}, {Service: {Verb: set, Node: by-txn, Service: {ID: t1, Service: txsvc, Port: 1, Tags: [x]}}}, {Check: {Verb: set, Check: {Node: by-txn,
    CheckID: c, Name: cc, Status: passing}}}]}
- {PUT: config, body: {Kind: proxy-defaults, Name: global, Config: {protocol: http, connect_timeout_ms: 1500, nested: {a: [1, 2, {b: true}], f: 1.5}}, MeshGateway: {
    Mode: local}, Expose: {Checks: true, Paths: [{Path: /metrics, ListenerPort: 9102, LocalPathPort: 9101, Protocol: http}]}, Mode: direct, TransparentProxy: {
    OutboundListenerPort: 15001, DialedDirectly: true}, Meta: {who: ops}}}
- {PUT: config, body: {Kind: mesh, TransparentProxy: {MeshDestinationsOnly: true}, TLS: {Incoming: {TLSMinVersion: TLSv1_2, TLSMaxVersion: TLSv1_3, CipherSuites: [
    TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256]}, Outgoing: {TLSMinVersion: TLSv1_2}}, HTTP: {SanitizeXForwardedClientCert: true}, Peering: {PeerThroughMeshGateways: true},
    Meta: {m: '1'}}}
- {PUT: config, body: {Kind: service-defaults, Name: web, Protocol: http, MaxInboundConnections: 100, LocalConnectTimeoutMs: 2000, LocalRequestTimeoutMs: 3000,
    BalanceInboundConnections: exact_balance, MeshGateway: {Mode: remote}, ExternalSNI: '', Meta: {team: a}, UpstreamConfig: {Defaults: {ConnectTimeoutMs: 500,
    MeshGateway: {Mode: none}, Limits: {MaxConnections: 3, MaxPendingRequests: 0, MaxConcurrentRequests: 5}}, Overrides: [{Name: db, Protocol: tcp,
    PassiveHealthCheck: {Interval: 30s, MaxFailures: 10, EnforcingConsecutive5xx: 50}, BalanceOutboundConnections: exact_balance}]}}}
- {PUT: config, body: {Kind: service-defaults, Name: api, Protocol: http}}
- {PUT: config, body: {Kind: service-defaults, Name: db, Protocol: tcp}}
- {PUT: config, body: {Kind: service-defaults, Name: grpcsvc, Protocol: grpc, Mode: transparent, TransparentProxy: {DialedDirectly: true}}}
- {PUT: config, body: {Kind: service-defaults, Name: outside-dest, Protocol: tcp, Destination: {Addresses: [ext.invalid, 127.77.92.77], Port: 443}}}
- {PUT: config, body: {Kind: service-defaults, Name: CamelCase, Protocol: http}}
- {PUT: config, body: {Kind: service-resolver, Name: web, DefaultSubset: v1, Subsets: {v1: {Filter: Service.Meta.version == v1}, v2: {Filter: Service.Meta.version
    == v2, OnlyPassing: true}}, ConnectTimeout: 15s, Failover: {v2: {ServiceSubset: v1}, '*': {Service: api, Datacenters: [dc2, dc3]}}, LoadBalancer: {
    Policy: ring_hash, RingHashConfig: {MinimumRingSize: 10, MaximumRingSize: 1000}, HashPolicies: [{Field: header, FieldValue: x-user, Terminal: true},
    {Field: cookie, FieldValue: c, CookieConfig: {TTL: 1h, Path: /p}}, {SourceIP: true}]}}}
- {PUT: config, body: {Kind: service-resolver, Name: oldname, Redirect: {Service: web, ServiceSubset: v2}}}
- {PUT: config, body: {Kind: service-resolver, Name: api, LoadBalancer: {Policy: least_request, LeastRequestConfig: {ChoiceCount: 4}}, Failover: {'*': {Targets: [
    {Service: web, ServiceSubset: v1}, {Datacenter: dc2}]}}}}
- {PUT: config, body: {Kind: service-splitter, Name: web, Splits: [{Weight: 90.5, ServiceSubset: v1, RequestHeaders: {Add: {x-a: '1'}, Set: {x-s: '2'}, Remove: [
    x-r]}, ResponseHeaders: {Add: {x-a: '1'}, Set: {x-s: '2'}, Remove: [x-r]}}, {Weight: 9.5, ServiceSubset: v2}], Meta: {s: '1'}}}
- {PUT: config, body: {Kind: service-router, Name: web, Routes: [{Match: {HTTP: {PathPrefix: /api, Methods: [GET, POST], Header: [{Name: x-debug, Exact: '1'},
    {Name: x-n, Present: true, Invert: true}, {Name: x-re, Regex: a.*b}], QueryParam: [{Name: q, Exact: '2'}, {Name: r, Regex: '[a-z]+'}]}}, Destination: {
    Service: api, PrefixRewrite: /, RequestTimeout: 12s, NumRetries: 3, RetryOnConnectFailure: true, RetryOnStatusCodes: [503, 504], RetryOn: [reset],
    RequestHeaders: {Add: {x-a: '1'}, Set: {x-s: '2'}, Remove: [x-r]}, ResponseHeaders: {Add: {x-a: '1'}, Set: {x-s: '2'}, Remove: [x-r]}}}, {Match: {
    HTTP: {PathExact: /exact}}, Destination: {Service: web, ServiceSubset: v2}}, {Match: {HTTP: {PathRegex: '/r/[0-9]+'}}, Destination: {Service: api}}]}}
- {PUT: config, body: {Kind: ingress-gateway, Name: in, TLS: {Enabled: true, TLSMinVersion: TLSv1_2, SDS: {ClusterName: sds, CertResource: r}}, Defaults: {
    MaxConnections: 10, MaxPendingRequests: 20, MaxConcurrentRequests: 30}, Listeners: [{Port: 8080, Protocol: http, Services: [{Name: web, Hosts: [web.example.com],
    RequestHeaders: {Add: {x-a: '1'}, Set: {x-s: '2'}, Remove: [x-r]}, ResponseHeaders: {Add: {x-a: '1'}, Set: {x-s: '2'}, Remove: [x-r]}, MaxConnections: 5},
    {Name: api, Hosts: [api.example.com]}]}, {Port: 9090, Protocol: tcp, Services: [{Name: db}]}, {Port: 8443, Protocol: http, TLS: {Enabled: true},
    Services: [{Name: '*'}]}], Meta: {i: '1'}}}
- {PUT: config, body: {Kind: terminating-gateway, Name: out, Services: [{Name: billing, CAFile: /ca.pem, CertFile: /c.pem, KeyFile: /k.pem, SNI: billing.example.com},
    {Name: '*'}], Meta: {t: '1'}}}
- {PUT: config, body: {Kind: exported-services, Name: default, Services: [{Name: billing, Consumers: [{Peer: west}]}, {Name: many, Consumers: [{Peer: east}]}],
    Meta: {e: '1'}}}
- {PUT: config, body: {Kind: service-intentions, Name: api, Sources: [{Name: web, Permissions: [{Action: allow, HTTP: {PathPrefix: /v1, Methods: [GET], Header: [
    {Name: x, Exact: y}]}}, {Action: deny, HTTP: {PathRegex: .*}}], Description: l7}, {Name: '*', Action: deny}, {Name: peer-web, Peer: west,
    Action: allow}], Meta: {k: v}}}
- {PUT: config, body: {Kind: service-intentions, Name: '*', Sources: [{Name: monitor, Action: allow}]}}
- {PUT: config, body: {Kind: service-intentions, Name: db, Sources: [{Name: web, Action: allow, Description: d}, {Name: legacy, Action: deny}]}}
- {PUT: config, body: {Kind: service-defaults, Name: pay, Protocol: tcp}}
- {PUT: 'connect/intentions/exact?source=shop&destination=web', body: {Action: allow, Description: by exact}}
- {POST: connect/intentions, body: {SourceName: old, DestinationName: legacyid, Action: allow, Description: with an ID}}
- {PUT: acl/policy, body: {Name: readers, Description: r, Datacenters: [dc1], Rules: 'key_prefix "" { policy = "read" }
  
    service_prefix "" { policy = "read" }
  
    node_prefix "" { policy = "read" }'}}
- {PUT: acl/policy, body: {Name: everything, Rules: 'acl = "read"
  
    agent_prefix "" { policy = "write" }
  
    event_prefix "" { policy = "write" }
  
    key "a" { policy = "deny" }
  
    key_prefix "app/" { policy = "list" }
  
    keyring = "write"
  
    mesh = "write"
  
    peering = "read"
  
    node "n" { policy = "write" }
  
    operator = "read"
  
    query_prefix "q" { policy = "read" }
  
    service_prefix "web" { policy = "write" intentions = "write" }
  
    session_prefix "" { policy = "write" }'}}
- {PUT: acl/policy, body: {Name: json-rules, Rules: '{"key_prefix": {"j/": {"policy": "write"}}}'}}
- {PUT: acl/role, body: {Name: reader, Description: role, Policies: [{Name: readers}], ServiceIdentities: [{ServiceName: web, Datacenters: [dc1]}], NodeIdentities: [
    {NodeName: n1, Datacenter: dc1}]}}
- {PUT: acl/token, body: {AccessorID: 22222222-2222-2222-2222-222222222222, SecretID: 33333333-3333-3333-3333-333333333333, Description: reader token, Roles: [
    {Name: reader}], Policies: [{Name: everything}], ServiceIdentities: [{ServiceName: api}], NodeIdentities: [{NodeName: n2, Datacenter: dc1}]}}
- {PUT: acl/token, body: {AccessorID: 22222222-2222-2222-2222-222222222223, SecretID: 33333333-3333-3333-3333-333333333334, Description: only reads, Policies: [
    {Name: readers}]}}
- {PUT: acl/token, body: {Description: local, Local: true, Policies: [{Name: readers}]}}
- {PUT: acl/auth-method, body: {Name: corp, Type: jwt, DisplayName: Corp, Description: d, MaxTokenTTL: 0s, TokenLocality: local, Config: {BoundIssuer: corp,
    BoundAudiences: [consul], JWTValidationPubKeys: ["-----BEGIN PUBLIC KEY-----\nMFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEVoHLMKj5wM8H7dG3/HwNgOWKBmz/\nHGPPLVrwFpL+zqqyM25T6AXlCoea68OeY3YGbxpbP7sFZr5WNztEwQsA/w==\n-----END PUBLIC KEY-----\n"], ClaimMappings: {service: service, /team/name: team}, ListClaimMappings: {groups: groups}, ClockSkewLeeway: 1000000000}}}
- {PUT: acl/auth-method, body: {Name: aws, Type: aws-iam, MaxTokenTTL: 1h, Config: {BoundIAMPrincipalARNs: ['arn:aws:iam::123456789012:role/x'], IAMEntityTags: [
    t], EnableIAMEntityDetails: true, ServerIDHeaderValue: me}}}
- {PUT: acl/auth-method, body: {Name: k8s, Type: kubernetes, Config: {Host: 'https://127.0.0.1:1', CACert: '{ca}', ServiceAccountJWT: eyJhbGciOiJFUzI1NiIsInR5cCI6IkpXVCJ9.eyJpc3MiOiJrdWJlcm5ldGVzL3NlcnZpY2VhY2NvdW50Iiwic3ViIjoic3lzdGVtOnNlcnZpY2VhY2NvdW50OmRlZmF1bHQ6eCIsImt1YmVybmV0ZXMuaW8vc2VydmljZWFjY291bnQvbmFtZXNwYWNlIjoiZGVmYXVsdCIsImt1YmVybmV0ZXMuaW8vc2VydmljZWFjY291bnQvc2VydmljZS1hY2NvdW50Lm5hbWUiOiJ4In0.gT6GMSo0CVd9U6e_w1LktR0hENP1MlmwQqTKntmTvFXxGKtREcCseIHGmVB43JDU1p6Nzg4U4Ue8MXjTG3EuIg}}}
- {PUT: acl/binding-rule, body: {AuthMethod: corp, BindType: service, BindName: '${value.service}', Selector: value.team==payments, Description: b}}
- {PUT: acl/binding-rule, body: {AuthMethod: corp, BindType: role, BindName: reader, Selector: '"ops" in list.groups'}}
- {PUT: acl/binding-rule, body: {AuthMethod: aws, BindType: node, BindName: '${entity_name}', Selector: ''}}
- {POST: acl/login, body: {AuthMethod: corp, BearerToken: eyJhbGciOiJFUzI1NiIsInR5cCI6IkpXVCJ9.eyJpc3MiOiJjb3JwIiwiYXVkIjoiY29uc3VsIiwiaWF0IjoxNzk4MTA2MTc0LCJleHAiOjIxMTM0NjYxNzQsInNlcnZpY2UiOiJ3ZWIiLCJ0ZWFtIjp7Im5hbWUiOiJwYXltZW50cyJ9LCJncm91cHMiOlsib3BzIl19.cx3_jQmdPbggNlKq5fMZ9OAq6QJPef-moNb4uL3q5bLw5EWqKevnO_GDtdgzqjZe4PucLyxnZeNudgfGMp5WpA,
    Meta: {pod: web-1}}}
- {PUT: catalog/register, body: {Node: outside, ID: aaaaaaaa-1111-2222-3333-555555555555, Address: 127.77.92.9, TaggedAddresses: {lan: 127.77.92.9, wan: 127.77.92.44},
    NodeMeta: {external-node: 'true', external-probe: 'true'}, Service: {ID: db1, Service: db, Port: 5432, Tags: [primary, Ünicode], Meta: {m: '1'}, Weights: {
    Passing: 5, Warning: 2}, Address: 127.77.92.10, EnableTagOverride: true, TaggedAddresses: {wan: {Address: 127.77.92.45, Port: 15432}}}, Checks: [
    {CheckID: node-up, Name: up, Status: passing, Notes: n, Output: fine}, {CheckID: db-up, ServiceID: db1, Name: db, Status: warning, Definition: {TCP: '127.77.92.9:5432',
    Interval: 10s, Timeout: 2s, DeregisterCriticalServiceAfter: 90m}}]}}
- {PUT: catalog/register, body: {Node: outside, Address: 127.77.92.9, SkipNodeUpdate: true, Service: {ID: out-1, Service: out, Kind: terminating-gateway,
    Port: 8443}}}
- {PUT: catalog/register, body: {Node: outside, Address: 127.77.92.9, SkipNodeUpdate: true, Service: {ID: in-1, Service: in, Kind: ingress-gateway, Port: 8080}}}
- {PUT: catalog/register, body: {Node: outside, Address: 127.77.92.9, SkipNodeUpdate: true, Service: {ID: mesh-1, Service: mesh-gw, Kind: mesh-gateway, Port: 8444,
    TaggedAddresses: {lan: {Address: 127.77.92.9, Port: 8444}, wan: {Address: 127.77.92.44, Port: 8444}}}}}
- {PUT: catalog/register, body: {Node: outside, Address: 127.77.92.9, SkipNodeUpdate: true, Service: {ID: billing, Service: billing, Port: 443}}}
- {PUT: catalog/register, body: {Node: n0, Address: 127.77.93.1, Service: {ID: api0, Service: api, Port: 80, Meta: {version: v1}, Connect: {Native: false}},
    Check: {CheckID: s, ServiceID: api0, Name: s, Status: passing}}}
- {PUT: catalog/register, body: {Node: n1, Address: 127.77.93.2, Service: {ID: api1, Service: api, Port: 81, Meta: {version: v2}, Connect: {Native: false}},
    Check: {CheckID: s, ServiceID: api1, Name: s, Status: warning}}}
- {PUT: catalog/register, body: {Node: n2, Address: 127.77.93.3, Service: {ID: api2, Service: api, Port: 82, Meta: {version: v1}, Connect: {Native: false}},
    Check: {CheckID: s, ServiceID: api2, Name: s, Status: critical}}}
- {PUT: catalog/register, body: {Node: n3, Address: 127.77.93.4, Service: {ID: api3, Service: api, Port: 83, Meta: {version: v2}, Connect: {Native: true}},
    Check: {CheckID: s, ServiceID: api3, Name: s, Status: passing}}}
- {PUT: catalog/register, body: {Node: n4, Address: 127.77.93.5, Service: {ID: api4, Service: api, Port: 84, Meta: {version: v1}, Connect: {Native: false}},
    Check: {CheckID: s, ServiceID: api4, Name: s, Status: warning}}}
- {PUT: catalog/register, body: {Node: n5, Address: 127.77.93.6, Service: {ID: api5, Service: api, Port: 85, Meta: {version: v2}, Connect: {Native: false}},
    Check: {CheckID: s, ServiceID: api5, Name: s, Status: critical}}}
- {PUT: catalog/register, body: {Node: n6, Address: 127.77.93.7, Service: {ID: api6, Service: api, Port: 86, Meta: {version: v1}, Connect: {Native: false}},
    Check: {CheckID: s, ServiceID: api6, Name: s, Status: passing}}}
- {PUT: catalog/register, body: {Node: n7, Address: 127.77.93.8, Service: {ID: api7, Service: api, Port: 87, Meta: {version: v2}, Connect: {Native: false}},
    Check: {CheckID: s, ServiceID: api7, Name: s, Status: warning}}}
- {PUT: catalog/register, body: {Node: n8, Address: 127.77.93.9, Service: {ID: api8, Service: api, Port: 88, Meta: {version: v1}, Connect: {Native: false}},
    Check: {CheckID: s, ServiceID: api8, Name: s, Status: critical}}}
- {PUT: catalog/register, body: {Node: n9, Address: 127.77.93.10, Service: {ID: api9, Service: api, Port: 89, Meta: {version: v2}, Connect: {Native: false}},
    Check: {CheckID: s, ServiceID: api9, Name: s, Status: passing}}}
- {PUT: catalog/register, body: {Node: n10, Address: 127.77.93.11, Service: {ID: api10, Service: api, Port: 90, Meta: {version: v1}, Connect: {Native: false}},
    Check: {CheckID: s, ServiceID: api10, Name: s, Status: warning}}}
- {PUT: catalog/register, body: {Node: n11, Address: 127.77.93.12, Service: {ID: api11, Service: api, Port: 91, Meta: {version: v2}, Connect: {Native: false}},
    Check: {CheckID: s, ServiceID: api11, Name: s, Status: critical}}}
- {PUT: coordinate/update, body: {Node: outside, Coord: {Vec: [0.1, -0.2, 0.3, 0, 0, 0, 0, 0.004], Error: 0.5, Adjustment: 0.001, Height: 1.0e-05}}}
- {PUT: agent/service/register, body: {ID: web-1, Name: web, Port: 8000, Tags: [v1, t2], Meta: {version: v1}, Address: 127.77.92.5, Weights: {Passing: 3,
    Warning: 1}, EnableTagOverride: true, TaggedAddresses: {lan: {Address: 127.77.92.5, Port: 8000}, wan: {Address: 127.77.92.65, Port: 80}}, Checks: [
    {CheckID: web-ttl, TTL: 87600h, Notes: kept, Status: passing}, {CheckID: web-http, HTTP: 'http://127.0.0.1:1/', Interval: 1h, Timeout: 1s, Header: {
    X-A: [b]}, Method: HEAD, Body: b, Status: warning, DeregisterCriticalServiceAfter: 8760h, FailuresBeforeCritical: 3, SuccessBeforePassing: 2,
    OutputMaxSize: 100}, {Name: grpc, GRPC: '127.0.0.1:1/x', GRPCUseTLS: true, Interval: 1h, TLSSkipVerify: true}], Connect: {SidecarService: {Port: 21500,
    Proxy: {Mode: direct, Config: {a: 1, handshake_timeout_ms: 5000}, MeshGateway: {Mode: local}, Expose: {Paths: [{Path: /h, ListenerPort: 21600, LocalPathPort: 8000,
    Protocol: http}]}, Upstreams: [{DestinationName: db, LocalBindPort: 5000, Config: {connect_timeout_ms: 100}}, {DestinationName: near-web,
    DestinationType: prepared_query, LocalBindPort: 5001}, {DestinationName: api, LocalBindAddress: 127.0.0.9, LocalBindPort: 5002, Datacenter: dc2,
    MeshGateway: {Mode: remote}}]}}}}, at: c1}
- {PUT: agent/service/register, body: {ID: web-2, Name: web, Port: 8001, Meta: {version: v2}}, at: c1}
- {PUT: 'agent/service/register?token=33333333-3333-3333-3333-333333333333', body: {Name: web-tok, Port: 9, Connect: {Native: true}}, at: c1}
- {PUT: agent/service/register, body: {Name: sock, SocketPath: /run/x.sock}, at: c1}
- {PUT: agent/service/register, body: {Name: gw, Kind: mesh-gateway, Port: 7000, Proxy: {Config: {x: y}}}, at: c1}
- {PUT: agent/service/register, body: {Name: edge, Kind: ingress-gateway, Port: 7001}, at: s2}
- {PUT: agent/service/register, body: {ID: manual-proxy, Name: manual-proxy, Kind: connect-proxy, Port: 7002, Proxy: {DestinationServiceName: web, DestinationServiceID: web-2,
    LocalServiceAddress: 127.0.0.1, LocalServicePort: 8001}}, at: c1}
- {PUT: agent/check/register, body: {ID: disk, Name: disk, Notes: nn, Args: [/bin/sh, -c, echo full; exit 1], Interval: 1s, Timeout: 5s}, at: c1}
- {PUT: agent/check/register, body: {ID: ttl-node, Name: ttl, TTL: 87600h}, at: c1}
- {PUT: agent/check/register, body: {ID: tcp, Name: tcp, TCP: '127.0.0.1:1', Interval: 1h}, at: c1}
- {PUT: agent/check/register, body: {ID: udp, Name: udp, UDP: '127.0.0.1:1', Interval: 1h}, at: c1}
- {PUT: agent/check/register, body: {ID: h2, Name: h2, H2PING: '127.0.0.1:1', H2PingUseTLS: false, Interval: 1h}, at: c1}
- {PUT: agent/check/register, body: {ID: os, Name: os, OSService: sshd, Interval: 1h}, at: c1}
- {PUT: agent/check/register, body: {ID: alias, Name: alias, AliasService: web-2, ServiceID: sock}, at: c1}
- {PUT: agent/check/update/web-ttl, body: {Status: warning, Output: nearly full}, at: c1}
- {PUT: 'agent/check/pass/ttl-node?note=well', at: c1}
- {PUT: 'agent/service/maintenance/web-2?enable=true&reason=patching', at: c1}
- {PUT: 'agent/maintenance?enable=true&reason=window', at: s3}
- {PUT: agent/token/default, body: {Token: 33333333-3333-3333-3333-333333333334}, at: c1}
- {PUT: session/create, body: {Name: holder, LockDelay: 0s}}
- {PUT: session/create, body: {Name: deleting, Behavior: delete, TTL: 24h}}
- {PUT: session/create, body: {Name: on-c1, Node: c1, NodeChecks: [serfHealth], ServiceChecks: [{ID: web-ttl}]}}
- {PUT: session/create, body: {Name: outside, Node: outside, NodeChecks: [node-up]}}
- {PUT: 'kv/lock/holder?acquire={holder}', body: holder}
- {PUT: 'kv/lock/deleting?acquire={deleting}', body: deleting}
- {PUT: 'kv/lock/on-c1?acquire={on-c1}', body: on-c1}
- {PUT: 'kv/lock/outside?acquire={outside}', body: outside}
- {POST: query, body: {Name: near-web, Service: {Service: web, Failover: {NearestN: 2, Datacenters: [dc2]}, OnlyPassing: true, Near: _agent, Tags: [v1, '!x'],
    NodeMeta: {rack: r4}, ServiceMeta: {version: v1}}, DNS: {TTL: 10s}, Token: 33333333-3333-3333-3333-333333333334}}
- {POST: query, body: {Name: geo-, Template: {Type: name_prefix_match, Regexp: '^geo-(.*?)-([^\-]+?)$', RemoveEmptyTags: true}, Service: {Service: '${match(1)}',
    Tags: ['${match(2)}'], Connect: false, IgnoreCheckIDs: [x]}}}
- {POST: query, body: {Name: sessioned, Session: '{holder}', Service: {Service: api}}}
- {POST: query, body: {Session: '{outside}', Service: {Service: db}}}
- {PUT: connect/ca/configuration, body: {Provider: consul, Config: {LeafCertTTL: 48h, IntermediateCertTTL: 8760h, RotationPeriod: 2160h, PrivateKeyType: ec,
    PrivateKeyBits: 384, CSRMaxPerSecond: 77, CSRMaxConcurrent: 0, JWTIssuer: 'https://issuer.example/oidc'}}}
- {PUT: operator/autopilot/configuration, body: {CleanupDeadServers: false, MinQuorum: 3, LastContactThreshold: 300ms, MaxTrailingLogs: 500, ServerStabilizationTime: 5s}}
- {POST: peering/token, body: {PeerName: west}}
- {PUT: 'event/fire/deploy?node=c1', body: 1.2.3}
- {POST: operator/keyring, body: {Key: MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTIzNDU2Nzg5MDE=}}
# Since e5ce09d
- {PUT: config, body: {Kind: jwt-provider, Name: okta, Issuer: okta, JSONWebKeySet: {Remote: {URI: 'https://okta.invalid/keys', FetchAsynchronously: true,
    CacheDuration: 30m}}, Audiences: [web], Locations: [{Header: {Name: x-jwt, Forward: true}}], ClockSkewSeconds: 20, Meta: {j: '1'}}}
- {PUT: config, body: {Kind: service-intentions, Name: grpcsvc, JWT: {Providers: [{Name: okta, VerifyClaims: [{Path: [aud], Value: web}]}]}, Sources: [{Name: web,
    Permissions: [{Action: allow, HTTP: {PathPrefix: /a}, JWT: {Providers: [{Name: okta}]}}]}]}}
- {PUT: config, body: {Kind: inline-certificate, Name: site, Certificate: '{certificate}', PrivateKey: '{key}'}}
- {PUT: config, body: {Kind: api-gateway, Name: front, Listeners: [{Name: https, Port: 8443, Protocol: http, Hostname: '*.example.com', TLS: {Certificates: [
    {Kind: inline-certificate, Name: site}]}}, {Name: tcp, Port: 9000, Protocol: tcp}], Meta: {g: '1'}}}
- {PUT: config, body: {Kind: http-route, Name: shop, Parents: [{Kind: api-gateway, Name: front, SectionName: https}], Hostnames: [shop.example.com], Rules: [
    {Filters: {Headers: [{Set: {x-a: '1'}}], URLRewrite: {Path: /v2}}, Matches: [{Path: {Match: prefix, Value: /v1}, Method: GET}], Services: [{Name: web,
    Weight: 9}, {Name: api, Weight: 1}]}]}}
- {PUT: config, body: {Kind: tcp-route, Name: sql, Parents: [{Kind: api-gateway, Name: front, SectionName: tcp}], Services: [{Name: db}]}}
- {PUT: agent/service/register, at: c1, body: {Name: many-ports, Ports: [{Name: http, Port: 8080, Default: true}, {Name: metrics, Port: 9090}]}}
- {PUT: agent/service/register, at: c1, body: {Name: placed, Port: 81, Locality: {Region: r1, Zone: z1}}}
# Since 0.2.0
- {PUT: config-documents, body: {Documents: [{Document: {apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: kept}, spec: {selector: {matchLabels: {
    app: documented}}, action: DENY, rules: [{from: [{source: {principals: [cluster.local/ns/default/sa/web]}}]}]}}}]}}
- {PUT: acl/role, body: {Name: templated, TemplatedPolicies: [{TemplateName: builtin/service, TemplateVariables: {Name: web}, Datacenters: [dc1]}]}}
- {PUT: acl/token, body: {AccessorID: 22222222-2222-2222-2222-222222222224, SecretID: 33333333-3333-3333-3333-333333333335, Description: templated, TemplatedPolicies: [
    {TemplateName: builtin/dns}, {TemplateName: builtin/node, TemplateVariables: {Name: n1}}]}}
- {PUT: acl/binding-rule, body: {AuthMethod: corp, BindType: policy, BindName: readers, Selector: value.team==readers}}
- {PUT: acl/binding-rule, body: {AuthMethod: corp, BindType: templated-policy, BindName: builtin/service, BindVars: {Name: '${value.service}'}, Selector: value.team==web}}
- {PUT: config, body: {Kind: file-system-certificate, Name: shop, Certificate: /c.pem, PrivateKey: /k.pem, Meta: {f: '1'}}}
# Since 0.3.0
- {PUT: operator/feature/peering-multiport-upstreams, body: {Enabled: false}}
- {PUT: config, body: {Kind: mesh, TransparentProxy: {MeshDestinationsOnly: true}, TLS: {Incoming: {ECDHCurves: [X25519MLKEM768, P-256]}}, HTTP: {SanitizeXForwardedClientCert: true,
    Incoming: {RequestNormalization: {MergeSlashes: true, PathWithEscapedSlashesAction: UNESCAPE_AND_FORWARD, HeadersWithUnderscoresAction: REJECT_REQUEST}}},
    Peering: {PeerThroughMeshGateways: true}, Meta: {m: '1'}}}
- {PUT: config, body: {Kind: service-router, Name: api, Routes: [{Match: {HTTP: {PathPrefix: /Any, CaseInsensitive: true}}, Destination: {Service: web, RequestTimeout: -1s}}]}}
- {PUT: config, body: {Kind: api-gateway, Name: newer, Listeners: [{Name: h2, Port: 8444, Protocol: http2, MaxRequestHeadersKB: 96}], Defaults: {MaxConnections: 512,
    PassiveHealthCheck: {Interval: 10s, MaxFailures: 5}}}}
- {PUT: config, body: {Kind: http-route, Name: newer, Parents: [{Kind: api-gateway, Name: newer}], Rules: [{Matches: [{Headers: [{Match: exact, Name: x-old, Value: '1',
    Invert: true}]}], Services: [{Name: web, Limits: {MaxPendingRequests: 7}}]}]}}
# Since 0.4.0
- {PUT: config, body: {Kind: rate-limit, Name: global, config: {ReadRate: 100000.5, WriteRate: null, priority: false, excludeEndpoints: [Health.Check]}, Meta: {r: '1'}}}
- {PUT: config, body: {Kind: rate-limit, Name: crawler, config: {ReadRate: 5}, Match: {Caller: 192.0.2.9, Key: app/, Method: KVS.Get}, ExpirationTime: '2099-01-01T00:00:00Z'}}
# Since 0.5.0
- {PUT: operator/retention, body: {KeyHistoryBytes: 100000, KeyHistoryPrefixes: [app/], DeadNodeTimeout: 87600h}}
- {PUT: 'kv/app/expiring?ttl=876000h', body: in a hundred years}
- {PUT: 'kv/lock/judged?acquire={holder}', body: with the index at which the leader looked for a lock delay}
- {PUT: config, body: {Kind: api-gateway, Name: guarded, ClientCertificate: {Name: site}, Listeners: [{Name: https, Port: 8445, Protocol: http, TLS: {Certificates: [
    {Name: site}], ClientValidation: {CACertificates: '{certificate}', InsecureFallback: true}}, Default: {JWT: {Providers: [{Name: okta}]}}, Override: {JWT: {Providers: [
    {Name: okta, VerifyClaims: [{Path: [aud], Value: shop}]}]}}}, {Name: dns, Port: 53, Protocol: udp}]}}
- {PUT: config, body: {Kind: http-route, Name: guarded, Parents: [{Name: guarded}], Ordered: true, Rules: [{Filters: {JWT: {Providers: [{Name: okta}]}, Fault: {Delay: 1s,
    DelayPercent: 2.5, Status: 503, StatusPercent: 1}, SessionPersistence: {Cookie: cart, Lifetime: 1h}, RetryFilter: {NumRetries: 2, Backoff: 100ms}, Mirrors: [{Name: api,
    Outside: true, TLS: {SNI: api.example.com}}]}, Services: [{Name: web, Outside: true, TLS: {SNI: web.example.com, CACertificates: '{certificate}', SubjectAltNames: [a.example]}}]}]}}
- {PUT: config, body: {Kind: service-defaults, Name: chat, Protocol: udp, Ports: [{Name: voice, Protocol: udp}]}}
- {PUT: config, body: {Kind: tcp-route, Name: dns, Protocol: udp, Parents: [{Name: guarded}], Services: [{Name: dns, Outside: true}]}}
- {PUT: config, body: {Kind: service-defaults, Name: ported, Protocol: http, UpstreamConfig: {Routers: {web: api}}}}
- {PUT: config, body: {Kind: service-splitter, Name: ported, Splits: [{Weight: 50}, {Weight: 50, Port: admin}]}}
- {PUT: config, body: {Kind: service-router, Name: ported, Routes: [{Match: {Port: admin}, Destination: {Port: admin, Fault: {Status: 418}, NumRetries: 1, RetryBackoff: 1s}},
    {Match: {DialedPort: 8080}, Destination: {SessionPersistence: {Header: x-cart}}}]}}
# Since 0.7.0
- {PUT: config, body: {Kind: sameness-group, Name: europe, IncludeLocal: true, Members: [{Peer: west}, {Peer: north}]}}
- {PUT: config, body: {Kind: jwt-provider, Name: claims, Issuer: claims, JSONWebKeySet: {Remote: {URI: 'https://claims.invalid/keys'}}, ClaimHeaders: {x-user: sub}}}
- {PUT: config, body: {Kind: workload-policy, Name: guard, Selector: {Labels: {app: guarded}, Expressions: [{Key: tier, Operator: In, Values: [a]}]}, JWTProviders: [claims],
    MutualTLS: {Mode: strict}, Egress: {Hosts: [./*], OutboundPolicy: registry-only}, Authorization: {Action: deny, DryRun: true, Ports: ['8080'], Rules: [{Conditions: [
    {Key: source.namespace, NotValues: [team]}]}]}}}
- {PUT: config, body: {Kind: service-intentions, Name: audited, Sources: [{Name: web, Action: deny, Audit: true}, {Name: api, SamenessGroup: europe, Action: allow}]}}
- {PUT: config, body: {Kind: api-gateway, Name: behind, ClientAddress: {TrustedHops: 2}, Listeners: [{Name: http, Port: 8446, Protocol: http}]}}
- {PUT: config, body: {Kind: service-defaults, Name: rewritten, Protocol: http}}
- {PUT: config, body: {Kind: service-router, Name: rewritten, Routes: [{Match: {Callers: {Labels: {app: web}}}, Destination: {RegexRewrite: {Pattern: ^/old, Substitution: /new},
    Fault: {GRPCStatus: 14}, CORS: {OriginPatterns: ['https://.*'], ForwardPreflights: true}}}]}}
- {PUT: config-documents, body: {Documents: [{Document: {apiVersion: networking.istio.io/v1, kind: ServiceEntry, metadata: {name: bank}, spec: {hosts: [bank.example.com],
    resolution: DNS, ports: [{number: 443, name: tls, protocol: TLS}]}}}, {Document: {apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: queue}, spec: {
    hosts: [queue], tcp: [{route: [{destination: {host: queue}, weight: 80}, {destination: {host: next-queue}, weight: 20}]}]}}}]}}
- {PUT: namespace, body: {Name: team, Description: with everything, Meta: {n: '1'}, Quotas: {KeyBytes: 100000, Instances: 10, Sessions: 5}, ACLs: {PolicyDefaults: [{Name: readers}]}}}
- {PUT: namespace, body: {Name: gone}}
- {PUT: 'kv/app/greeting?ns=gone', body: vale}
- {DELETE: namespace/gone}
- {PUT: 'kv/app/greeting?ns=team', body: salve}
- {PUT: session/create, body: {Name: team-holder, Namespace: team, Node: outside, NodeChecks: []}}
- {PUT: 'kv/app/lock?ns=team&acquire={team-holder}', body: held}
- {PUT: 'acl/policy?ns=team', body: {Name: readers, Rules: 'key_prefix "app/" { policy = "read" }'}}
- {PUT: 'acl/role?ns=team', body: {Name: members, Policies: [{Name: readers}]}}
- {PUT: 'acl/token?ns=team', body: {Description: of the team, Roles: [{Name: members}]}}
- {PUT: acl/policy, body: {Name: across, Rules: 'namespace_prefix "te" { service_prefix "" { policy = "read" } }'}}
- {PUT: 'agent/service/register?ns=team', at: c1, body: {ID: web-1, Name: web, Port: 8081, Check: {CheckID: team-ttl, TTL: 876000h}}}
- {PUT: 'config?ns=team', body: {Kind: service-defaults, Name: web, Protocol: grpc}}
- {PUT: 'config?ns=team', body: {Kind: service-intentions, Name: web, Sources: [{Name: web, Namespace: default, Action: allow}]}}
- {PUT: 'agent/check/pass/team-ttl?ns=team', at: c1}
# Since 0.8.0
- {PUT: config, body: {Kind: trust-domain, Name: fixed.example, Roots: ['{ca}'], Meta: {who: ops}}}
- {PUT: config, body: {Kind: trust-domain, Name: web.example, URL: 'https://127.77.92.1:1/bundle', CACert: '{ca}'}}
- {PUT: config, body: {Kind: trust-domain, Name: spire.example, URL: 'https://127.77.92.1:1/', EndpointID: 'spiffe://spire.example/server', Roots: ['{ca}']}}
- {PUT: connect/ca/rotate-jwt-key, body: {}}
- {PUT: config, body: {Kind: jwt-provider, Name: forwarded, Issuer: forwarded, JSONWebKeySet: {Remote: {URI: 'https://claims.invalid/keys'}}, ForwardToken: true}}
- {PUT: config, body: {Kind: workload-policy, Name: inheriting, Selector: {Labels: {app: heir}}, MutualTLS: {Inherit: true, Ports: {'8080': strict}}}}
- {PUT: config, body: {Kind: http-route, Name: any-case, Parents: [{Name: behind}], Rules: [{Matches: [{Path: {Match: prefix, Value: /Shop, CaseInsensitive: true}}],
    Services: [{Name: rewritten}]}]}}
- {PUT: namespace, body: {Name: limited, Quotas: {Instances: 3, OtherBytes: 200000}}}
- {PUT: agent/service/register, at: c1, body: {Name: batch, Identity: {User: nobody, TrustDomains: [fixed.example]}}}
