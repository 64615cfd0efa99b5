dev_server
strongroom secrets enable -seal-wrap kv
strongroom kv put kv/app value=1
enter 'strongroom operator seal report'; prints 'No findings'; prints 'node memory'
enter curl; prints '"complete": true'
jq -e '.mounts[] | select(.path == "kv/") | .groups[0].layer == "envelope"' seal-report.json
