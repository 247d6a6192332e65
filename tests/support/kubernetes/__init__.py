"""A real Kubernetes for tests. Its Pods are plain processes, except on the real node.

kube            Kubernetes' own programs, by one name
control_plane   etcd, API server and controller manager in a network namespace, and `kubectl`
kubelet         runs Pods: each has an address, a file system and probes; an image's name stands for a program
network         the addresses and names of Services
real_node       Kubernetes' own kubelet and kube-proxy in place of these two, with containerd and images
"""
