"""Requests to cloud providers: the addresses of machines to join and the agent's own identity.

api_requests    a bounded HTTP request
auto_join       `provider=…` of retry_join: selects the provider and its settings
aws, azure, gce, kubernetes                 find the machines or pods that the settings select
aws_account, azure_account, google_account  credentials, as the providers' own tools find them
"""
