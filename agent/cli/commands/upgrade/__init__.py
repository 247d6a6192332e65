"""`lictor upgrade`: what an upgrade changes for a running cluster, and what a return would lose."""
