dev_server
enter lookup/entity; prints "$ENTITY"
enter 'token lookup'
[ "$(value identity_policies)" = '[payments]' ] || die 'the token lacks the policy of its group'
enter introspect; prints true
jq -Re --arg entity "$ENTITY" 'split(".")[1] | gsub("-"; "+") | gsub("_"; "/") | @base64d | fromjson | [.sub, .aud, .team] == [$entity, "billing", "payments"]' <<<"$JWT"
rest
fails "VAULT_TOKEN=$TOKEN strongroom token lookup" 'permission denied'
fails 'strongroom login -method=userpass username=alice password=example-password' 'permission denied'
strongroom write identity/entity/name/alice disabled=false
succeeds "VAULT_TOKEN=$TOKEN strongroom token lookup"
