"""Finds the addresses of machines to join at cloud providers, with the credentials of `http_client.clouds`.

auto_join                    `provider=…` of retry_join: selects the provider and its settings
aws, azure, gce, kubernetes  find the machines or pods that the settings select
"""
