"""Signed AWS requests as bearer tokens, and AWS's responses to them."""

import base64
import json
from typing import Any

from server.acl.login.http_request import HttpResponse

SIGNATURE = "AWS4-HMAC-SHA256 Credential=k/20220322/us-east-1/sts/aws4_request, SignedHeaders={}, Signature=abc"
HEADERS: dict[str, Any] = {
    "Authorization": [SIGNATURE.format("content-length;content-type;host;x-amz-date;x-consul-iam-serverid")],
    "Content-Length": ["43"],
    "Content-Type": ["application/x-www-form-urlencoded; charset=utf-8"],
    "X-Amz-Date": ["20220322T211103Z"],
}
ENTITY = {
    "X-Consul-Iam-Getentity-Method": ["POST"],
    "X-Consul-Iam-Getentity-Url": ["https://iam.amazonaws.com/"],
    "X-Consul-Iam-Getentity-Headers": [json.dumps(HEADERS)],
    "X-Consul-Iam-Getentity-Body": ["Action=GetRole&RoleName=web&Version=2010-05-08"],
}
CALLER_BODY = "Action=GetCallerIdentity&Version=2011-06-15"


def bearer(
    url: str = "https://sts.amazonaws.com/", body: str = CALLER_BODY, method: str = "POST", headers: Any = HEADERS
) -> str:
    def encoded(text: str) -> str:
        return base64.b64encode(text.encode()).decode()

    return json.dumps(
        {
            "iam_http_request_method": method,
            "iam_request_url": encoded(url),
            "iam_request_body": encoded(body),
            "iam_request_headers": encoded(json.dumps(headers)),
        }
    )


def caller_answer(
    arn: str, user: str = "AROAX:session", account: str = "123456789012", status: int = 200
) -> HttpResponse:
    body = f"""<GetCallerIdentityResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/">
  <GetCallerIdentityResult><Arn>{arn}</Arn><UserId>{user}</UserId><Account>{account}</Account></GetCallerIdentityResult>
</GetCallerIdentityResponse>"""
    return HttpResponse(status, {}, body.encode())


def role_answer(arn: str = "arn:aws:iam::123456789012:role/team/web", unique_id: str = "AROAX") -> HttpResponse:
    body = f"""<GetRoleResponse xmlns="https://iam.amazonaws.com/doc/2010-05-08/"><GetRoleResult><Role>
  <Path>/team/</Path><RoleName>web</RoleName><RoleId>{unique_id}</RoleId><Arn>{arn}</Arn>
  <Tags><member><Key>team</Key><Value>payments</Value></member><member><Key>secret</Key><Value>s</Value></member></Tags>
</Role></GetRoleResult></GetRoleResponse>"""
    return HttpResponse(200, {}, body.encode())


SESSION = "arn:aws:sts::123456789012:assumed-role/web/session"
