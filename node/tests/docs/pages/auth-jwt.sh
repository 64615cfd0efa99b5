certificates
trust_them
stand_ins
dev_server
signed '{"iss": "https://gitlab.example.com", "aud": "https://strongroom.example.com", "project_path": "shop/web", "ref_protected": "true"}' >job.jwt
enter jwt/login; prints deploy

printf '#!/bin/sh\nexec curl -fsSL "$@"\n' | install /dev/stdin /run/bin/xdg-open
enter -method=oidc; prints staff
enter group-alias
succeeds 'strongroom login -method=oidc'; prints databases
