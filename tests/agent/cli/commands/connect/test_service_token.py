from types import SimpleNamespace

import pytest

from agent.cli.commands.connect.service_token import TokenUse, find_token_source
from agent.cli.errors import CommandError


def test_a_proxy_whose_file_is_empty_does_not_turn_to_the_token_in_the_environment(tmp_path, monkeypatch):
    monkeypatch.setenv("CONSUL_HTTP_TOKEN", "root")
    (tmp_path / "web.token").touch()
    renew = find_token_source(SimpleNamespace(values={"token-file": str(tmp_path / "web.token")}), TokenUse("web"))
    with pytest.raises(CommandError, match="the token file is empty"):
        renew("refused")
