stanza() { sed -n "/^seal \"$1\"/,/^}/p" "$PAGE"; }

fresh_server </dev/null
enter 'operator init'
mapfile -t KEYS < <(value 'Unseal Key')
VAULT_TOKEN=$(value 'Initial Root Token')
by_owners 'operator unseal'
serves
enter 'rekey -init'
by_owners 'operator rekey' NONCE "$(value Nonce)"
mapfile -t KEYS < <(value 'Key [0-9]')
by_owners 'rekey -verify' NONCE2 "$(curl -fsS -H "X-Vault-Token: $VAULT_TOKEN" "$VAULT_ADDR/v1/sys/rekey/verify" | jq -r .nonce)"
by_owners 'operator unseal'
before 'vault secrets'

mkdir /run/secrets
openssl rand -out /run/secrets/strongroom-seal.key 32
fresh_server < <(stanza static)
initialise

openbao
trust_them
VAULT_ADDR=https://vault.example.org:8200 VAULT_TOKEN=root
enter 'vault token create'
printf %s "$(value 'token ')" >/run/secrets/transit-token
fresh_server < <(stanza transit)
initialise
