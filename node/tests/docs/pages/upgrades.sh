# A cluster as version 0.1.0 leaves it: at feature level 1.
fresh_server < <(static_seal)
VAULT_TOKEN=$(strongroom operator init -feature-level=1 -format=json | jq -r .root_token)
serves
enter 'upgrade status'; prints 'Active Feature Level      1'
enter 'upgrade finalize'; prints 'Active Feature Level      2'
