"""The KVS, Session and Txn services."""
