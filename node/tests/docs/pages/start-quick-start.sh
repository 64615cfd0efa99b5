take 'server -dev'
background server bash -c "$COMMAND"
started server
enter -version=1; prints first
enter 'APP_TOKEN strongroom kv get'; prints second
refused password=mine 'permission denied'
enter unwrap
fails "$COMMAND" 'not valid'
enter tail; prints hmac-sha256:

# OpenBao's CLI can log in too.
strongroom auth enable -path=people userpass
strongroom write auth/people/users/ada password=lovelace
succeeds 'vault login -no-store -method=userpass -path=people username=ada password=lovelace'; prints token_meta_username
