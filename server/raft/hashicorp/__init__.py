"""HashiCorp's Raft protocol, as Consul's servers speak it: lets a lictor server follow a Consul leader.

    log_entries         translates an entry of Consul's log; pure, for logs on disk as well as from the network
    snapshot_records    translates the state in its snapshots
    messages            requests between servers, and their replies; pure
    adapter             requests to the core, and its replies back; pure
    connections         the connections of Consul's servers, and the snapshots on them
    leader_announcer    announces the new leader to a Consul server that was replaced

The state that a stopped Consul server left on its disk:

    bolt, segments    its files, read without changing them; pure
    stopped_server    its log, its snapshots, its term and vote
    state_import      converts that into our state
"""
