"""`lictor services balance`: a privileged process that lets the kernel pick an instance at `connect()`, by eBPF.

    follower   follows the agent, and keeps the kernel's tables current
    plan       which services are balanced, refused or left alone
    instances  a service's instances, and what has changed about them
    selection  which instances a port of a service leads to
    kernel     the pinned maps, and the links to cgroups
    programs   the eBPF programs
    tables     the layout of the table that they read for a service
    assembler  eBPF instructions
    bpf        the system call

Only commands import this package; the agent never does.
"""
