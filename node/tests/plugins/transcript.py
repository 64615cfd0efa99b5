"""Records what a server responds and what its plugin receives, in a form that can be compared between servers."""

import re

from wire import SECOND

# Only the presence of these is compared.
GENERATED = {
    "accessor", "backend_uuid", "client_token", "client_token_accessor", "creation_time", "entity_id", "expire_time", "id", "issue_time",
    "last_renewal", "last_renewal_time", "mount_accessor", "request_id", "token", "wrapped_accessor", "wrapped_entity_id", "cluster_id", "cluster_name",
}  # fmt: skip
# A password of the test plugin, and the remaining time in a warning.
VARYING_TEXT = re.compile(r'\b[0-9a-f]{32}\b|(?<=max_ttl of ")[^"]+')
# Strongroom words its own errors. Clients match on these fragments, and a plugin's own message must arrive.
ERROR_FRAGMENTS = re.compile("permission denied|unsupported operation|unsupported path|invalid request|from the plugin|wrong name or password")
RESPONSE_HEADERS = ("content-type", "location", "x-allowed", "x-other", "www-authenticate")
# How often a host asks for these is its own business. Vault asks for a role to apply quotas, which Strongroom refuses for plugins.
IGNORED_CALLS = ("Type", "SpecialPaths", "resolve-role")


def normalized(value, key=""):
    if key in GENERATED:
        return "present" if value else value
    if key == "errors" and value:
        return sorted(set(ERROR_FRAGMENTS.findall(" ".join(value)))) or "another message"
    if isinstance(value, dict):
        return {name: normalized(item, name) for name, item in value.items()}
    if isinstance(value, list):
        return [normalized(item) for item in value]
    if key in ("ttl", "lease_duration") and isinstance(value, int):
        # What remains of a lease shrinks during the test, so scenarios use multiples of 100 seconds.
        return round(value / SECOND if value >= SECOND else value, -2)
    if key == "lease_id":
        return value.rpartition("/")[0]
    return VARYING_TEXT.sub("…", value) if isinstance(value, str) else value


def flattened(value, path):
    if isinstance(value, dict) and value:
        return {name: leaf for key, item in value.items() for name, leaf in flattened(item, f"{path}.{key}").items()}
    return {path: value}


class Transcript:
    """`steps` has the exchanges by label. The calls are read from the mount `recorder`, which shares a process with the mount under test."""

    def __init__(self, server, recorder):
        self.server, self.recorder, self.steps = server, recorder, {}
        server.calls(recorder)

    def step(self, label, method, path, body=None, token=None, headers=(), **more):
        """`token` is the root token by default, and "" for none. Returns the body."""
        token = self.server.token if token is None else token
        headers = {**({"X-Vault-Token": token} if token else {}), **dict(headers)}
        response = self.server.http(method, f"/v1/{path}", json=body, headers=headers, allow_redirects=False, **more)
        try:
            content = response.json()
        except ValueError:
            content = response.content.decode("latin-1")
        shown = {name: response.headers[name] for name in RESPONSE_HEADERS if name in response.headers}
        self.note(label, status=response.status_code, headers=shown, body=content)
        return content

    def note(self, label, **facts):
        """Adds the calls since the last step."""
        assert label not in self.steps
        calls = [call for call in self.server.calls(self.recorder) if call["call"] not in IGNORED_CALLS and call.get("operation") not in IGNORED_CALLS]
        names = [call.pop("call").replace("HandleRequest", call.get("operation", "")) for call in calls]
        self.steps[label] = {**facts, "calls": names, **dict(zip(names, calls, strict=True))}

    def forget_calls(self):
        self.server.calls(self.recorder)

    def facts(self):
        """Each value under a name such as "LABEL: body.data.keys" or "LABEL: read.mount_point"."""
        steps = ((f"{label}: {part}", normalized(value, part)) for label, step in self.steps.items() for part, value in step.items())
        return {name: leaf for path, value in steps for name, leaf in flattened(value, path).items()}
