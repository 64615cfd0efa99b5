"""Answers for the services that the pages name and that cannot run here: Kubernetes, identity providers, GitHub, Google, Azure."""

import json
import ssl
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, urlencode

from jwcrypto import jwk, jwt

KEY = jwk.JWK.generate(kty="RSA", size=2048, kid="k")
ORGANIZATION = {"id": 1, "login": "example"}
GITHUB = {
    "/orgs/example": ORGANIZATION,
    "/user": {"id": 5, "login": "ada"},
    "/user/orgs": [ORGANIZATION],
    "/user/teams": [{"name": "On Call", "slug": "on-call", "organization": ORGANIZATION}],
}


def signed(claims):
    now = int(time.time())
    token = jwt.JWT({"alg": "RS256", "kid": "k"}, {"iat": now, "exp": now + 600, **claims})
    token.make_signed_token(KEY)
    return token.serialize()


def answer(host, path, body):
    base, last = f"https://{host}{path}".replace("/.well-known", "").rsplit("/", 1)
    match last:
        case _ if "/namespaces/" in path:
            sent = json.loads(body or "{}")
            return {**sent, "metadata": {**sent.get("metadata", {}), "uid": "1"}, "status": {"token": signed({})}}
        case "sign":
            return signed(json.loads(body)).encode()
        case "clients.crl":
            return Path(last).read_bytes()
        case "openid-configuration":
            issuer = f"https://sts.windows.net/{path.split('/')[1]}/" if host == "login.microsoftonline.com" else base
            return {"issuer": issuer, "jwks_uri": f"{base}/certs", "authorization_endpoint": f"{base}/auth", "token_endpoint": f"{base}/token"}
        case "certs":
            return {"keys": [KEY.export_public(as_dict=True)]}
        case "token":
            claims = {"iss": base, "aud": "strongroom", "sub": "ada", "groups": ["dba"], "nonce": dict(parse_qsl(body))["code"]}
            return {"token_type": "Bearer", "access_token": "access", "id_token": signed(claims)}
        case "tokenreviews":
            claims = json.loads(jwt.JWT(jwt=json.loads(body)["spec"]["token"], key=KEY).claims)
            return {"status": {"authenticated": True, "audiences": claims["aud"], "user": {"username": claims["sub"], "uid": "1"}}}
    return GITHUB[path]


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        path, _, query = self.path.partition("?")
        if path.endswith("/auth"):
            asked, body = dict(parse_qsl(query)), b""
            self.send_response(302)
            self.send_header("Location", asked["redirect_uri"] + "?" + urlencode({"state": asked["state"], "code": asked["nonce"]}))
        else:
            body = answer(self.headers["Host"], path, self.rfile.read(int(self.headers.get("Content-Length", 0))).decode())
            body = body if isinstance(body, bytes) else json.dumps(body).encode()
            self.send_response(200)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_DELETE = do_GET


tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("/run/tls/server.pem", "/run/tls/server-key.pem")
for port in [80, 6443, 443]:
    server = ThreadingHTTPServer(("127.0.0.1", port), Handler)
    if port != 80:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
threading.Event().wait()
