certificates
cp /run/tls/ca.pem .
printf '%s\n' 'default_user = strongroom' 'default_pass = first' 'management.ssl.port = 15671' \
  'management.ssl.certfile = /run/tls/server.pem' 'management.ssl.keyfile = /run/tls/server-key.pem' >/etc/rabbitmq/rabbitmq.conf
echo '[rabbitmq_management].' >/etc/rabbitmq/enabled_plugins
export RABBITMQ_MNESIA_BASE=$HOME/mnesia RABBITMQ_NODENAME=rabbit@localhost RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS='+S 1'
background rabbitmq prlimit --nofile=1024 /usr/lib/rabbitmq/bin/rabbitmq-server
demo
broker() { curl -fsS --cacert ca.pem -u "${2:-strongroom:first}" "https://mq.example.com:15671/api/$1"; }
has_users() { [ "$(broker users | jq length)" = "$1" ]; }
connect() { strongroom write rabbitmq/config/connection tls_ca=@ca.pem username=strongroom "connection_uri=https://mq.example.com:$1" "${@:2}"; }
wait_for listens 5672

enter creds/orders; prints 1h
LEASE=$(value lease_id) NAME=$(value username)
succeeds "broker users/$NAME/permissions"; prints '"read":"^orders"'
succeeds "broker users/$NAME/topic-permissions"; prints '"write":"^shop"'
succeeds "strongroom lease renew $LEASE"; prints 1h
strongroom lease revoke "$LEASE"
wait_for has_users 1

strongroom write rabbitmq/roles/ui tags=management
succeeds 'strongroom read rabbitmq/creds/ui'
LEASE=$(value lease_id)
broker whoami "$(value username):$(value password)"
fails 'connect 15671 password=wrong' 401
connect 1 password=first verify_connection=false
fails "strongroom lease revoke -sync $LEASE" 'cannot be reached'
connect 15671 password=first username_template=strongroom
fails 'strongroom read rabbitmq/creds/ui' 'exists already'
wait_for has_users 1
