"""Signed AWS requests: which are forwarded, and what AWS's responses prove."""

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from model.aws.regions import region_domain
from server.acl.login import aws_iam
from server.acl.login.aws_settings import AwsSettings, read_settings
from server.acl.login.errors import LoginRefused
from server.acl.login.http_request import HttpResponse
from server.acl.login.identity import AwsFields
from tests.server.acl.login.aws_requests import (
    CALLER_BODY,
    ENTITY,
    HEADERS,
    SESSION,
    SIGNATURE,
    bearer,
    caller_answer,
    role_answer,
)

ROLE = "arn:aws:iam::123456789012:role/web"


def settings(**more: Any) -> AwsSettings:
    return read_settings({"BoundIAMPrincipalARNs": [ROLE], **more})


def refusal(token: str, **more: Any) -> str:
    with pytest.raises(LoginRefused) as caught:
        aws_iam.parse_bearer_token(settings(**more), token)
    return str(caught.value)


def test_a_signed_request_is_passed_on_as_it_is() -> None:
    found = aws_iam.parse_bearer_token(settings(), bearer())
    question = found.caller
    assert (question.method, question.url, question.body) == (
        "POST",
        "https://sts.amazonaws.com/",
        CALLER_BODY.encode(),
    )
    assert dict(question.headers) == {
        "Host": "sts.amazonaws.com",
        "authorization": HEADERS["Authorization"][0],
        "content-type": HEADERS["Content-Type"][0],
        "x-amz-date": "20220322T211103Z",
    }
    assert not question.follow and found.entity is None


def test_a_configured_endpoint_is_called_with_the_aws_host_header() -> None:
    found = aws_iam.parse_bearer_token(settings(STSEndpoint="http://127.0.0.1:1/sts/"), bearer())
    assert found.caller.url == "http://127.0.0.1:1/sts/" and dict(found.caller.headers)["Host"] == "sts.amazonaws.com"


@pytest.mark.parametrize(
    "url",
    [
        "https://evil.example/",
        "https://sts.amazonaws.com.evil.example/",
        "https://evil.example/?sts.amazonaws.com",
        "https://sts.amazonaws.com@evil.example/",
        "https://sts.amazonaws.com:8443/",
        "http://sts.amazonaws.com/",
        "https://sts.amazonaws.com/path",
        "https://sts.amazonaws.com/?Action=GetSessionToken",
        "https://sts.amazonaws.com/#x",
        "https://iam.amazonaws.com/",
        "https://sts.s3.amazonaws.com/",
        "https://sts.amazonaws.com:99999/",
        "https://[x/",
        "",
    ],
)
def test_requests_go_only_to_aws(url: str) -> None:
    assert "iam_request_url" in refusal(bearer(url))


@pytest.mark.parametrize("region", ["us-east-1", "cn-north-1", "us-gov-west-1", "eusc-de-east-1", "us-iso-east-1"])
def test_aws_regions_are_accepted(region: str) -> None:
    url = f"https://sts.{region}.{region_domain(region)}/"
    assert aws_iam.parse_bearer_token(settings(), bearer(url)).caller.url == url


def test_the_iam_fips_endpoint_is_accepted() -> None:
    url = "https://iam-fips.amazonaws.com/"
    headers = {**HEADERS, **ENTITY, "X-Consul-Iam-Getentity-Url": [url]}
    entity = aws_iam.parse_bearer_token(settings(**DETAILS), bearer(headers=headers)).entity
    assert entity is not None and entity.url == url


@pytest.mark.parametrize(
    ("body", "text"),
    [
        ("", 'missing field "Action"'),
        ("Action=", 'missing field "Action"'),
        ("Version=1", 'missing field "Action"'),
        ("Action=GetSessionToken", "unexpected value Action=[GetSessionToken]"),
        ("Action=GetCallerIdentity&Action=GetSessionToken", "unexpected value Action=[GetSessionToken]"),
        ("Action=GetCallerIdentity&Action=GetCallerIdentity", "unexpected value Action="),
        ("Action=GetCallerIdentity&X=1", 'unexpected field "X"'),
        ("nonsense", "it is not form-encoded"),
        ("&" * 100, "it is not form-encoded"),
    ],
)
def test_only_get_caller_identity_is_allowed(body: str, text: str) -> None:
    assert f"iam_request_body error: {text}" in refusal(bearer(body=body))


@pytest.mark.parametrize(
    ("headers", "text"),
    [
        ({}, "no AWS signature"),
        ({"Authorization": ["Bearer x"]}, "no AWS signature"),
        ({"Authorization": ["AWS4-HMAC-SHA256 Credential=x"]}, "no AWS signature"),
        ({**HEADERS, "X-Forwarded-Host": ["x"]}, "header X-Forwarded-Host is not allowed"),
        ({**HEADERS, "X-Amz-Date": ["a", "b"]}, "does not have exactly one value"),
        ({**HEADERS, "X-Amz-Date": ["a\r\nX: y"]}, "malformed"),
        ({**HEADERS, "X-Amz-\r\n": ["a"]}, "malformed"),
        ({**HEADERS, "x-amz-date": ["a"]}, "appears twice"),
        ({f"X-Amz-{number}": ["x"] for number in range(100)}, "more than 64 headers"),
        ([], "is not an object"),
    ],
)
def test_headers_are_validated(headers: Any, text: str) -> None:
    assert text in refusal(bearer(headers=headers))


def test_more_headers_can_be_allowed() -> None:
    headers = {**HEADERS, "X-Extra": ["1"]}
    assert "not allowed" in refusal(bearer(headers=headers))
    found = aws_iam.parse_bearer_token(settings(AllowedSTSHeaderValues=["X-Extra"]), bearer(headers=headers))
    assert dict(found.caller.headers)["x-extra"] == "1"


def test_the_entity_request_needs_the_server_id_too() -> None:
    config = {"ServerIDHeaderValue": "consul.example", "EnableIAMEntityDetails": True}
    named = {**HEADERS, "X-Consul-Iam-Serverid": ["consul.example"]}
    assert "X-Consul-IAM-ServerID" in refusal(bearer(headers=named | ENTITY), **config)
    entity = ENTITY | {"X-Consul-Iam-Getentity-Headers": [json.dumps(named)]}
    assert aws_iam.parse_bearer_token(settings(**config), bearer(headers=named | entity)).entity


def test_the_server_id_must_be_present_and_signed() -> None:
    named = {**HEADERS, "X-Consul-Iam-Serverid": ["consul.example"]}
    assert aws_iam.parse_bearer_token(settings(ServerIDHeaderValue="consul.example"), bearer(headers=named))
    unsigned = {**named, "Authorization": [SIGNATURE.format("host;x-amz-date")]}
    for headers in (HEADERS, unsigned, {**named, "X-Consul-Iam-Serverid": ["other"]}):
        assert "X-Consul-IAM-ServerID" in refusal(bearer(headers=headers), ServerIDHeaderValue="consul.example")


@pytest.mark.parametrize(
    "token",
    [
        "",
        "x",
        "{}",
        "[]",
        bearer(method="GET"),
        json.dumps({"iam_http_request_method": "POST"}),
        "[" * 50_000,
        "x" * 70_000,
    ],
)
def test_malformed_tokens_are_rejected(token: str) -> None:
    assert refusal(token).startswith("invalid token: ")


@given(st.dictionaries(st.sampled_from(sorted(json.loads(bearer()))), st.text() | st.integers()))
def test_arbitrary_input_is_rejected_with_a_message(fields: dict[str, Any]) -> None:
    assert refusal(json.dumps({"iam_http_request_method": "POST", **fields}))


DETAILS = {"EnableIAMEntityDetails": True, "IAMEntityTags": ["team"]}


def test_the_get_role_request_is_forwarded_if_details_are_enabled() -> None:
    token = bearer(headers={**HEADERS, **ENTITY})
    entity = aws_iam.parse_bearer_token(settings(**DETAILS), token).entity
    assert entity is not None and entity.url == "https://iam.amazonaws.com/"
    assert entity.body == b"Action=GetRole&RoleName=web&Version=2010-05-08"
    assert aws_iam.parse_bearer_token(settings(), token).entity is None
    assert "no signed iam:GetRole" in refusal(bearer(), **DETAILS)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("Method", "GET"),
        ("Url", "https://sts.amazonaws.com/"),
        ("Url", "https://evil.example/"),
        ("Body", "Action=DeleteRole&RoleName=web"),
        ("Body", "Action=GetRole&UserName=web"),
        ("Body", "Action=GetUser&RoleName=web"),
        ("Headers", "{}"),
        ("Headers", "["),
        ("Headers", '{"Cookie":["x"]}'),
    ],
)
def test_bad_get_role_requests_are_rejected(name: str, value: str) -> None:
    headers = {**HEADERS, **ENTITY, f"X-Consul-Iam-Getentity-{name}": [value]}
    assert refusal(bearer(headers=headers), **DETAILS).startswith("invalid token: ")


# Answers


def test_the_caller_is_a_role_or_a_user() -> None:
    assert aws_iam.parse_caller(caller_answer(SESSION)) == aws_iam.Caller(ROLE, "123456789012", "AROAX", "web")
    user = aws_iam.parse_caller(caller_answer("arn:aws:iam::123456789012:user/a/b/alice", "AIDAX"))
    assert user == aws_iam.Caller("arn:aws:iam::123456789012:user/alice", "123456789012", "AIDAX", "alice")


@pytest.mark.parametrize(
    "answer",
    [
        caller_answer("arn:aws:iam::123456789012:root"),
        caller_answer("arn:aws:sts::123456789012:federated-user/x"),
        caller_answer(SESSION, account="999999999999"),
        caller_answer(SESSION, user=""),
        caller_answer(SESSION, user=":session"),
        HttpResponse(200, {}, b'<!DOCTYPE a [<!ENTITY x "y">]>' + caller_answer(SESSION).body),
        caller_answer(SESSION, status=403),
        caller_answer(""),
        HttpResponse(200, {}, b""),
        HttpResponse(200, {}, b"{}"),
        HttpResponse(200, {}, b"\xff\xfe<\x00a\x00/\x00>\x00"),
        HttpResponse(200, {}, b"<a><b></a>"),
        HttpResponse(
            200,
            {},
            b'<!DOCTYPE a [<!ENTITY x "xxxxxxxx"><!ENTITY y "&x;&x;&x;">]><a>&y;</a>',
        ),
    ],
)
def test_answers_that_prove_nothing_are_refused(answer: HttpResponse) -> None:
    with pytest.raises(LoginRefused):
        aws_iam.parse_caller(answer)


def test_a_trusted_role_yields_its_identity() -> None:
    made = aws_iam.to_identity(settings(), aws_iam.parse_caller(caller_answer(SESSION)), None)
    assert made.fields == AwsFields("web", "AROAX", "123456789012", "", {})
    assert made.variables == {"entity_name": "web", "entity_id": "AROAX", "account_id": "123456789012"}


def test_an_untrusted_role_is_refused() -> None:
    caller = aws_iam.parse_caller(caller_answer(SESSION.replace("/web/", "/other/")))
    with pytest.raises(LoginRefused, match="IAM principal arn:aws:iam::123456789012:role/other is not trusted"):
        aws_iam.to_identity(settings(), caller, None)


@pytest.mark.parametrize(
    ("bound", "trusted"),
    [
        ("arn:aws:iam::123456789012:role/team/web", True),
        ("arn:aws:iam::123456789012:role/team/*", True),
        ("arn:aws:iam::123456789012:*", True),
        ("arn:aws:iam::123456789012:role/web", False),
        ("arn:aws:iam::123456789012:role/other/*", False),
        ("arn:aws:iam::123456789012:role/team/we", False),
    ],
)
def test_details_enable_paths_tags_and_wildcards(bound: str, trusted: bool) -> None:
    chosen = read_settings({"BoundIAMPrincipalARNs": [bound], **DETAILS})
    caller, entity = aws_iam.parse_caller(caller_answer(SESSION)), aws_iam.parse_entity(role_answer())
    if not trusted:
        with pytest.raises(LoginRefused, match="is not trusted"):
            aws_iam.to_identity(chosen, caller, entity)
        return
    made = aws_iam.to_identity(chosen, caller, entity)
    assert made.fields == AwsFields("web", "AROAX", "123456789012", "/team/", {"team": "payments"})
    assert made.variables["entity_tags.team"] == "payments" and "entity_tags.secret" not in made.variables


def test_another_roles_details_are_refused() -> None:
    chosen = read_settings({"BoundIAMPrincipalARNs": ["arn:aws:iam::123456789012:*"], **DETAILS})
    caller = aws_iam.parse_caller(caller_answer(SESSION))
    for unique_id in ("AROAY", ""):
        with pytest.raises(LoginRefused, match="unique id mismatch"):
            aws_iam.to_identity(chosen, caller, aws_iam.parse_entity(role_answer(unique_id=unique_id)))
    with pytest.raises(LoginRefused, match="IAM returned no role or user"):
        aws_iam.parse_entity(caller_answer(SESSION))


def test_tags_keep_their_spaces() -> None:
    tags = b"<Tags><member><Key> team</Key><Value>admin </Value></member></Tags>"
    body = b"<GetRoleResponse><GetRoleResult><Role>" + tags + b"</Role></GetRoleResult></GetRoleResponse>"
    assert aws_iam.parse_entity(HttpResponse(200, {}, body)).tags == {" team": "admin "}
