"""The servers that run in Pods.

settings    a server's configuration
volume      what a server keeps on its volume beside the agent's data
start       finds the keys, the number of servers, and the mesh to continue
scale_down  takes servers out of Raft before a smaller StatefulSet ends them
"""
