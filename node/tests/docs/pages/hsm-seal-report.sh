demo
strongroom secrets enable -seal-wrap kv
strongroom kv put kv/app value=1
strongroom policy write assessor - <<<'path "sys/sealwrap/report" { capabilities = ["read", "sudo"] }'
VAULT_TOKEN=$(strongroom token create -policy=assessor -field=token)
enter 'seal report'; prints 'software token'
# A node that reports its keys late fails every requirement.
take -verify
wait_for attempt "$COMMAND"
jq -e '.mounts[] | select(.path == "kv/") | .groups[0].layer == "envelope"' seal-report.json
