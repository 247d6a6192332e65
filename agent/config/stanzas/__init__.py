"""Typed settings of single stanzas of the configuration; `agent.config.build` combines them."""
