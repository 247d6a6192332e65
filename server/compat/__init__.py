"""Code that exists only for earlier releases, or for a leader that is Consul. This page lists all of it.

Formats are members of `model.compat.log_formats.LogFormat`. The "first release" is the earlier of the two that were
numbered 0.1.0; both have the format RELEASE_0_1, and `server.compat.releases.Release` tells them apart.

While any server is older than the format that a write needs:

    `server.compat.older_servers`   finds such servers, and refuses or postpones the write
    `server.compat.newer_fields`    does so for the fields of a row
    `model.compat.newer_fields`     lists those fields by format; agents also check the server that they send a write to
    `model.compat.namespace_fields`   finds the namespaces in a call, which `rpc.pool` then sends to no older server

While older agents or servers read intentions:

    `server.compat.audit_mode`      hides those in audit mode from them
    `server.endpoints.mesh.intentions`   lets agents before 0.7 admit no caller once namespaces are enabled

Before namespaces are enabled:

    `server.endpoints.namespaces.obstacles`   finds the agents and the built-in proxies that lack them
    `agent.proxies.older_proxies`   remembers those proxies at their agents

For logs and snapshots of the format RELEASE_0_1, which may be replayed at any time:

    `server.compat.releases`        whose rules apply to the log, for example to assign virtual addresses
    `server.compat.earlier_rules`   validates entries while they are applied; also for a leader that is Consul
    `model.acl.rules.parse_stored_rules`   skips invalid rules in policies that were once accepted

While agents or proxies of the first release (RELEASE_0_1) are running:

    `server.compat.own_entries`     keeps the entries that a secondary datacenter stored by itself
    `mesh.snapshot.compat`          the document between a built-in proxy and its agent, in both forms
    `mesh.snapshot.dependencies`    `is_optional` marks the calls that its servers lack
    `rpc.dial`                      announces TLS for Raft in the old way if the new one is refused
    `agent.services.registration_store`   writes each check's definition under both names

For what earlier releases left behind, whatever the format:

    `mesh.documents.compat`         translates the security documents that they stored; also for older agents
    `mesh.documents.compiler`       removes the entries that they generated without keeping a record
    `server.state.query_templates`   refuses operators and literals in their commands, as they did
    `server.compat.releases`        has the marker before which their commands take 0 for false
    `server.compat.dialects`        keeps the meaning of the routes and intentions that they translated
    `kubernetes_controller.pods.access_control`   replaces their auth method and binding rule
    `kubernetes_controller.documents.cluster_names`   keeps the unqualified names of their JWT providers
    `agent.config.compat`           finds a data directory that releases up to 0.6 named in the locale's encoding

For moving to and from Consul:

    `model.compat.consul_support`   what Consul 1.16 can restore, and which settings it ignores
    `server.compat.bound_gateways`   hides from its agents a field that they cannot decode
    `server.state.consul_commands`   applies the commands of its log by its rules
    `server.state.stash`            carries the rest through a snapshot of Consul
    `server.endpoints.namespaces.default_archive`   reduces a snapshot to `default`; also for releases before 0.7

Elsewhere, `except UnknownMethod` marks a call that older servers lack. They also lack `rpc.pipeline`.
"""
