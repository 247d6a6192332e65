"""Syncs Kubernetes' Services to the catalog, and imports the catalog's services into Kubernetes."""
