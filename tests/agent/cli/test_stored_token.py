"""When commands use the token that `lictor cluster` has stored."""

from agent.cli.client import read_api_config


def test_the_stored_token_goes_only_to_its_agent_and_yields_to_any_other(tmp_path):
    folder = tmp_path / ".config/lictor"
    folder.mkdir(parents=True)
    (folder / "token").write_text("stored\n")
    (folder / "address").write_text("http://127.0.0.1:8555\n")
    (tmp_path / "empty").touch()

    def token(flags, **variables):
        return read_api_config(flags, {"HOME": str(tmp_path), **variables}).token

    assert token({}) == token({"http-addr": "127.0.0.1:8555"}) == "stored"
    assert token({"http-addr": "127.0.0.1:8500"}) == token({}, CONSUL_HTTP_ADDR="other.invalid:8555") == ""
    assert token({"token": "mine"}) == token({}, CONSUL_HTTP_TOKEN="mine") == "mine"
    assert token({"token-file": str(tmp_path / "empty")}) == ""


def test_an_empty_token_file_is_named_once_with_what_is_used_instead(tmp_path, capsys):
    (tmp_path / "empty").touch()
    for _ in range(2):
        assert read_api_config({"token-file": str(tmp_path / "empty")}, {"CONSUL_HTTP_TOKEN": "root"}).token == "root"
    assert capsys.readouterr().err.count("empty, so the token of -token or CONSUL_HTTP_TOKEN is used") == 1
