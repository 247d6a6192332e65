"""/v1/agent: this agent, and the services and checks that are registered with it."""
