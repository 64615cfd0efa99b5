demo
strongroom secrets enable -seal-wrap kv
strongroom kv put kv/app value=1
strongroom auth enable ldap
strongroom write auth/ldap/config url=ldap://127.0.0.1:1 binddn=cn=reader bindpass=example
strongroom secrets disable secret
strongroom secrets enable -path=secret kv
strongroom kv put secret/app value=1
strongroom policy write assessor - <<<'path "sys/sealwrap/report" { capabilities = ["read", "sudo"] }'
ADMIN_TOKEN=$VAULT_TOKEN
VAULT_TOKEN=$(strongroom token create -policy=assessor -field=token)
enter 'seal report'; prints 'software token'
enter 'seal report'
for command in 'auth tune' 'secrets tune' sys/auth/ldap sys/mounts/secret; do VAULT_TOKEN=$ADMIN_TOKEN enter "$command"; done
# A node that reports its keys late fails every requirement.
take -verify
wait_for attempt "$COMMAND"
jq -e '.mounts[] | select(.path == "kv/") | .groups[0].layer == "envelope"' seal-report.json
jq -e '.mounts_without_seal_wrap == []' seal-report.json
