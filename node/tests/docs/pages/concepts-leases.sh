# Redis is the quickest database to start.
start_redis() { background redis redis-server --save '' --user strongroom on '>first' '~*' +@all; }
start_redis
REDIS=$!
demo
wait_for listens 6379
strongroom secrets enable database
strongroom write database/config/cache plugin_name=redis-database-plugin allowed_roles=readonly host=127.0.0.1 port=6379 username=strongroom password=first
strongroom write database/roles/readonly db_name=cache default_ttl=1h max_ttl=24h creation_statements='["~*", "+@read"]'
no_users() { [ "$(redis-cli ACL USERS | wc -l)" = 2 ]; }

enter 'lease renew'; prints 2h
enter 'lease revoke'
no_users
strongroom read database/creds/readonly
enter 'revoke -wait -prefix'
no_users

before type=irrevocable
LEASE=$(strongroom read -format=json database/creds/readonly | jq -r .lease_id)
kill "$REDIS"
wait "$REDIS"
fails "strongroom lease revoke -sync $LEASE" Code:
enter type=irrevocable; prints "$LEASE"
before 'secrets move'
again
[[ $OUT != *"$LEASE"* ]] || die 'the lease is still listed'

start_redis
wait_for strongroom read database/creds/readonly
enter 'secrets move'
wait_for no_users
succeeds 'strongroom read db/creds/readonly'
