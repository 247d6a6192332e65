"""Tests of `agent.cluster.views`, together with `server.endpoints.views`."""
