openbao
export VAULT_ADDR=https://vault.example.com:8200 VAULT_TOKEN=root VAULT_CACERT=vault-ca.pem
cp /run/tls/ca.pem vault-ca.pem
wait_for vault kv put secret/app password=moved
before 'strongroom migrate'
unset VAULT_CACERT
fresh_server < <(static_seal)
initialise
enter 'strongroom migrate'
VAULT_ADDR=https://vault.example.com:8200 VAULT_TOKEN=root vault kv put -ca-cert=vault-ca.pem secret/later password=resumed
enter -resume
succeeds 'strongroom kv get secret/later'; prints resumed
succeeds 'strongroom kv get secret/app'; prints moved
