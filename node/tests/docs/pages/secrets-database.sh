certificates
cp /run/tls/ca.pem /etc/ssl/db-ca.pem
install -d -o postgres /run/postgresql
install -m 600 -o postgres /run/tls/server-key.pem /run/postgresql/
PATH=$(printf '%s:' /usr/lib/postgresql/*/bin)$PATH
export PGDATA=/run/postgresql/data PGUSER=postgres
setpriv --reuid postgres initdb --no-sync --auth-local=trust --auth-host=scram-sha-256 >/run/logs/initdb
background postgresql setpriv --reuid postgres postgres --log_statement=ddl --ssl=on --ssl_cert_file=/run/tls/server.pem --ssl_key_file=../server-key.pem
install -d -o mysql /run/mysqld
MARIADB=(--no-defaults --user=mysql --datadir=/run/mysqld/data --innodb-log-file-size=4M --skip-name-resolve)
mariadb-install-db "${MARIADB[@]}" --skip-test-db >/run/logs/mariadb-install
background mariadb mariadbd "${MARIADB[@]}" --ssl-cert=/run/tls/server.pem --ssl-key=/run/tls/server-key.pem
background redis redis-server --port 0 --tls-port 6379 --tls-cert-file /run/tls/server.pem --tls-key-file /run/tls/server-key.pem \
  --tls-auth-clients no --user strongroom on '>first' '~*' +@all
demo
wait_for psql -c 'CREATE DATABASE app'
psql app -c 'CREATE TABLE orders AS SELECT 4711'
wait_for mariadb -e "CREATE DATABASE shop; CREATE TABLE shop.orders AS SELECT 4711; GRANT ALL ON *.* TO strongroom IDENTIFIED BY 'first' WITH GRANT OPTION"
wait_for listens 6379

postgresql() { echo "psql 'host=db.example.com dbname=app user=$(value username) password=$(value password)' -c '$1'"; }
enter creds/readonly
LEASE=$(value lease_id) QUERY=$(postgresql 'TABLE orders')
succeeds "$QUERY"; prints 4711
strongroom lease revoke -sync "$LEASE"
fails "$QUERY" 'authentication failed'
psql -c 'SET ROLE strongroom' -c 'CREATE ROLE reports LOGIN'
enter static-creds
QUERY=$(postgresql 'SELECT 1')
succeeds "$QUERY"
strongroom write -force database/rotate-role/reports
fails "$QUERY" 'authentication failed'
fails 'strongroom write database/static-roles/unlisted db_name=app-db username=reports rotation_period=24h' 'not an allowed role'
strongroom write database/config/shop allowed_roles="s*o*p"
succeeds 'strongroom read database/creds/shop'
succeeds "mariadb -h db.example.com -u$(value username) -p$(value password) -e 'SELECT * FROM shop.orders'"; prints 4711
succeeds 'strongroom read database/creds/cache'
succeeds "redis-cli --tls --cacert /run/tls/ca.pem --user $(value username) --pass $(value password) SET app:x 1"; prints NOPERM

# What the page says of sslmode. The certificate is not for the address.
psql -c "CREATE ROLE other LOGIN PASSWORD 'other'"
certificate stranger Stranger
connect() { strongroom write "database/config/tls-$1$#" plugin_name=postgresql-database-plugin "connection_url=postgresql://other:other@127.0.0.1/app?sslmode=$1" "${@:2}"; }
connect require
fails 'connect verify-ca' UnknownIssuer
fails 'connect verify-ca tls_ca=@stranger.pem' UnknownIssuer
connect verify-ca tls_ca=@/run/tls/ca.pem
fails 'connect verify-full tls_ca=@/run/tls/ca.pem' 'not valid for name'

# The same for MySQL, as a user who gets in by TLS only.
mariadb -e "CREATE USER careful IDENTIFIED BY 'careful' REQUIRE SSL"
connect_mysql() { strongroom write "database/config/mysql-$1$#" plugin_name=mysql-database-plugin "connection_url=careful:careful@tcp(127.0.0.1)/?tls=$1" "${@:2}"; }
fails 'connect_mysql false' 'Access denied'
connect_mysql skip-verify
fails 'connect_mysql true' UnknownIssuer
fails 'connect_mysql true tls_ca=@stranger.pem' UnknownIssuer
fails 'connect_mysql true tls_ca=@/run/tls/ca.pem' 'not valid for name'
connect_mysql true tls_ca=@/run/tls/ca.pem tls_server_name=db.example.com

# A password by a policy, of which the database's log sees only a hash.
strongroom write sys/policies/password/letters policy=- <<<'length = 31
rule "charset" { charset = "xyz" }'
strongroom write database/config/app-db password_policy=letters password_authentication=scram-sha-256
succeeds 'strongroom read database/creds/readonly'
PASSWORD=$(value password)
[[ $PASSWORD =~ ^[xyz]{31}$ ]] || die 'the password does not follow the policy'
succeeds "$(postgresql 'TABLE orders')"
grep -qF 'SCRAM-SHA-256$' /run/logs/postgresql
if grep -qF "$PASSWORD" /run/logs/postgresql; then die 'the database has seen the password'; fi
