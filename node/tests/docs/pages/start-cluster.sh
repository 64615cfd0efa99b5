# Node N listens on 127.0.0.N and the load balancer on 127.0.0.10. Each node has its own copy of HOST_FOLDERS.
HOST_FOLDERS=(/etc/strongroom /var/lib/strongroom /var/log/strongroom /var/lib/softhsm/tokens /run/credentials)
echo '127.0.0.10 strongroom.example.com' >>/etc/hosts
declare -A SERVICE
. "$HERE/hosts.sh"

# In place of systemd: the unit's command, user, directories and credential.
systemctl() {
  case $* in
    'enable --now strongroom')
      chown strongroom: /var/lib/strongroom /var/log/strongroom
      install -D -m 400 -o strongroom /etc/strongroom/hsm-pin /run/credentials/strongroom.service/hsm-pin
      background "$NODE" unshare --mount setpriv --reuid strongroom --regid strongroom --init-groups \
        env -i VAULT_DISABLE_MLOCK=true sh -c "exec $(sed -n 's/^ExecStart=//p' /usr/lib/systemd/system/strongroom.service)"
      SERVICE[$HOST]=$!
      wait_for api "$HOST" sys/init ;;
    'restart strongroom')
      kill "${SERVICE[$HOST]}" && wait "${SERVICE[$HOST]}" && systemctl enable --now strongroom ;;
    'restart haproxy')
      background haproxy bash -ac '. /etc/default/haproxy; exec haproxy -db -f /etc/haproxy/haproxy.cfg'
      # It listens before its first health checks, and one slow check at startup marks a node as down.
      wait_for curl -fsS --cacert ca.pem 'https://strongroom.example.com:8200/v1/sys/health?standbyok=true' ;;
    *) return 1 ;;
  esac
}
api() { curl -fsS --cacert ca.pem -H "X-Vault-Token: ${ROOT:-}" "https://strongroom-$1.example.com:8200/v1/$2"; }
has_voters() { api 1 sys/storage/raft/autopilot/state | jq -e ".data | ., (.healthy and (.voters | length) == $1)"; }

# Every node has the package.
ln -s "$DEPLOY/haproxy/haproxy.cfg" .
mkdir -p /run/host-1/etc
cp -a /etc/strongroom /run/host-1/etc/
on 1
chown root:softhsm /var/lib/softhsm/tokens
chmod 2770 /var/lib/softhsm/tokens
for node in 2 3; do cp -a /run/host-1 /run/host-$node; done

# The certificate of a fourth node, for the manual join.
enter 'for name in' strongroom-3 'strongroom-3 strongroom-4'
prepare() {
  enter NODE= strongroom-1 "$NODE"
  enter 'HSM PIN' <<<12345678
  enter usermod
}
on_nodes '1 2 3' prepare
on 1
enter '-cf tokens.tar'
on_nodes '2 3' enter '-xf tokens.tar'
configure() {
  enter strongroom.hcl 0.0.0.0 "127.0.0.$HOST" 127.0.0.1:8210 "127.0.0.$HOST:8210" 192.0.2.10 127.0.0.1
  enter validate-config
}
on_nodes '1 2 3' configure
cp -a /run/host-3 /run/host-4
qualify() { enter 'hsm qualify'; prints 'Recommended stanza'; }
# The first node runs last, so that its report stays in $OUT.
on_nodes '3 2 1' qualify
use_recommended_stanza() {
  local config=/etc/strongroom/strongroom.hcl
  sed -i '/^seal /,/^}/d' $config
  sed -n '/^seal /,/^}/p' <<<"$OUT" >>$config
}
on_nodes '1 2 3' use_recommended_stanza
on_nodes '1 2 3' enter 'systemctl enable'

on 1
enter 'operator init'
[ "$(value 'Recovery Key [0-9]' | wc -l)" = 5 ]
ROOT=$(value 'Initial Root Token')
at_terminal 'strongroom login' "$ROOT"
enter 'autopilot state'; prints strongroom-3
enter /etc/default/haproxy 0.0.0.0 127.0.0.10
enter sys/health; prints '"sealed":false'
enter 'kv get'; prints example
wait_for api 1 'sys/health?standbyok=true'
succeeds 'curl -fsSL --cacert ca.pem https://strongroom.example.com:8200/ui'; prints '<html'
wait_for has_voters 3
for node in 1 2 3; do
  api $node kv/data/test
  grep -q kv/data/test /run/host-$node/var/log/strongroom/audit.log
done

# The loopback listener needs no token.
succeeds 'HOME=/run/tmp VAULT_ADDR=http://127.0.0.1:8210 strongroom operator generate-root -init'; prints Nonce

# Initialization with PGP keys, on a separate server.
for holder in holder{1,2,3}; do
  gpg -q --batch --passphrase '' --quick-generate-key "$holder" future-default default never
  gpg --armor --export "$holder" >"$holder.asc"
done
fresh_server < <(static_seal)
succeeds 'strongroom operator init -recovery-shares=3 -recovery-threshold=2 \
  -recovery-pgp-keys=holder1.asc,holder2.asc,holder3.asc -root-token-pgp-key=holder1.asc'
value 'Recovery Key 1' | base64 -d | gpg --decrypt
kill "$SERVER"

on 4
cat strongroom-4.pem >/etc/strongroom/tls/server.pem
cat strongroom-4-key.pem >/etc/strongroom/tls/server-key.pem
sed -i '/retry_join/,/}/d; s/strongroom-3/strongroom-4/; s/127.0.0.3/127.0.0.4/' /etc/strongroom/strongroom.hcl
systemctl enable --now strongroom
# An election invalidates the challenge.
despite 'Code: 503' succeeds 'strongroom operator raft join -address=https://strongroom-4.example.com:8200 \
  -leader-ca-cert=@/etc/strongroom/tls/ca.pem https://strongroom-1.example.com:8200'
wait_for has_voters 4
