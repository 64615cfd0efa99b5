"""An auth method for tests. backend.py describes its other paths.

| Path | Effect |
|---|---|
| `users/NAME` | Stores a user: `password`, `ttl` and `max_ttl` in seconds, `groups`, and `auth`, whose fields (`wire.AUTH`) replace those of a login |
| `login/NAME` | Logs in with `password`. The token has the policies `auth.policies`, and can be renewed while the user has the same password |
"""

from backend import Backend, error, lease, refusal


class Auth(Backend):
    TYPE = 2
    PATHS = {"unauthenticated": ["login", "login/*"]}

    def exists(self, path):
        return self.get(path) is not None if path.startswith("users/") else None

    def respond(self, operation, path, body, request):
        area, _, name = path.partition("/")
        if operation == "renew":
            known = request["auth"]["internal_data"]
            user = self.get(f"users/{known['name']}")
            if not user or user["password"] != known["password"]:
                return error("unknown", "the user has changed")
            return {"response": {"auth": request["auth"] | {"group_aliases": [{"name": group} for group in user.get("groups", [])]}}}
        if area == "users":
            return self.stored(operation, path, body)
        if area != "login":
            return error("path")
        if operation == "alias-lookahead":
            return {"response": {"auth": {"alias": {"name": name}}}}
        if operation != "update":
            return error("operation")
        user = self.get(f"users/{name}")
        if not user or user["password"] != body.get("password"):
            return refusal("wrong name or password")
        auth = {
            "lease": lease(user.get("ttl", 3600), user.get("max_ttl", 0)),
            "internal_data": {"name": name, "password": user["password"]},
            "display_name": name,
            "metadata": {"username": name},
            "alias": {"name": name, "metadata": {"source": "test"}},
            "group_aliases": [{"name": group} for group in user.get("groups", [])],
        }
        return {"response": {"auth": auth | user.get("auth", {})}}


if __name__ == "__main__":
    Auth.serve()
