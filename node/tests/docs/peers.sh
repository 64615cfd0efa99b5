# Servers and files that several pages take for granted.

# background NAME COMMAND…: its process is $!.
background() { "${@:2}" >"/run/logs/$1" 2>&1 </dev/null & }
listens() { (: <"/dev/tcp/${2:-127.0.0.1}/$1"); }
started() { wait_for grep -q 'Root Token:' "/run/logs/$1"; }

# The quick start's cluster, with its root token in $ROOT.
DEMO=$HOME/.local/share/strongroom-demo
demo() {
  local node
  for node in 1 2 3; do ln -sf "$DEMO/node-$node/log" "/run/logs/node-$node"; done
  "$DEPLOY/try-it" >/run/logs/try-it 2>&1
  . "$DEMO/env"
  ROOT=$VAULT_TOKEN
  if [ -n "${SSL_CERT_FILE:-}" ]; then cat "$SSL_CERT_FILE" >>"$CURL_CA_BUNDLE"; fi
}

# For a page whose reader works in a clone of the repository. Nothing is compiled.
in_clone() {
  ln -s "$REPO/deploy" .
  export STRONGROOM_DEMO_BINARY=/usr/bin/strongroom CARGO_TARGET_DIR=/run/unbuilt
}

# fresh_server <STANZAS: an uninitialised node, in the place of the one before.
fresh_server() {
  if [ -n "${SERVER:-}" ]; then kill -KILL "$SERVER"; wait "$SERVER" || true; fi
  cat - /dev/fd/3 >server.hcl 3<<HCL
disable_mlock = true
storage "file" { path = "$(mktemp -d)" }
listener "tcp" {
  address     = "127.0.0.1:8300"
  tls_disable = true
}
HCL
  background server strongroom server -config=server.hcl
  SERVER=$!
  export VAULT_ADDR=http://127.0.0.1:8300 VAULT_TOKEN=
  wait_for curl -fsS "$VAULT_ADDR/v1/sys/init"
}

static_seal() { printf 'seal "static" {\n current_key_id = "1"\n current_key = "%064d"\n}\n' 1; }
serves() { wait_for curl -fsS "$VAULT_ADDR/v1/sys/health"; }
initialise() { VAULT_TOKEN=$(strongroom operator init -format=json | jq -r .root_token); serves; }

# OpenBao at https://vault.example.com:8200 and .org, with the token `root`.
openbao() {
  certificates
  cat >bao.hcl <<HCL
listener "tcp" {
  address       = "127.0.0.1:8200"
  tls_cert_file = "/run/tls/server.pem"
  tls_key_file  = "/run/tls/server-key.pem"
}
HCL
  background bao vault server -dev -dev-root-token-id=root -dev-no-store-token -dev-listen-address=127.0.0.1:8400 -config=bao.hcl
  started bao
}

# OpenBao on Raft storage, unsealed with $KEYS, as the server of $VAULT_ADDR. Its process is $SOURCE.
import_source() { # [SETTING]
  cat >bao.hcl <<HCL
${1:-}
api_addr     = "http://127.0.0.1:8400"
cluster_addr = "https://127.0.0.1:8401"
storage "raft" {
  path                   = "$(mktemp -d)"
  performance_multiplier = 1
}
listener "tcp" {
  address     = "127.0.0.1:8400"
  tls_disable = true
}
HCL
  background bao vault server -config=bao.hcl
  SOURCE=$!
  export VAULT_ADDR=http://127.0.0.1:8400
  wait_for curl -fsS "$VAULT_ADDR/v1/sys/init"
  vault operator init -key-shares=3 -key-threshold=2 -format=json >init.json
  mapfile -t KEYS < <(jq -r '.unseal_keys_b64[:2][]' init.json)
  for key in "${KEYS[@]}"; do vault operator unseal "$key" >/dev/null; done
  serves
  VAULT_TOKEN=$(jq -r .root_token init.json)
  export VAULT_TOKEN
}

certificate() { # FILE COMMON-NAME OPTION…
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj "/CN=$2" -keyout "$1-key.pem" -out "$1.pem" "${@:3}" 2>/run/logs/openssl
}
BY_CA=(-CA /run/tls/ca.pem -CAkey /run/tls/ca-key.pem -addext basicConstraints=CA:FALSE)

# In /run/tls: an authority, and a certificate for all names. The system trusts it only after `trust_them`.
certificates() {
  local IFS=,
  certificate /run/tls/ca Authority
  certificate /run/tls/server server "${BY_CA[@]}" -addext "subjectAltName=${NAMES[*]/#/DNS:}"
  chmod a+r /run/tls/*
}
trust_them() { export SSL_CERT_FILE=/run/tls/ca.pem CURL_CA_BUNDLE=/run/tls/ca.pem; }

# openldap [RDNS, CLASS]…: ldaps://ldap1.example.com with these entries below dc=example,dc=com, and its CA in ca.pem. Attributes follow CLASS after \n.
openldap() {
  certificates
  cp /run/tls/ca.pem .
  {
    printf 'include /etc/ldap/schema/%s.schema\n' core cosine nis inetorgperson
    printf '%s\n' 'moduleload /usr/lib/ldap/back_mdb' 'TLSCertificateFile /run/tls/server.pem' 'TLSCertificateKeyFile /run/tls/server-key.pem' \
      'database mdb' 'suffix dc=example,dc=com' "directory $HOME" 'access to * by dn=cn=strongroom,dc=example,dc=com write by * read'
  } >slapd.conf
  printf 'dn: %sdc=example,dc=com\nobjectClass: %b\n\n' '' domain "$@" | slapadd -f slapd.conf
  background slapd prlimit --nofile=1024 slapd -d stats -f slapd.conf -h ldaps://127.0.0.1
  wait_for listens 636
}

stand_ins() { background stand-ins "$CACHE/venv/bin/python" -B "$HERE/stand_ins.py"; wait_for listens 443; }

# signed CLAIMS: a token of the stand-ins' issuer.
signed() { curl -fsS -d "$1" http://localhost/sign; }

softhsm() { mount -t tmpfs -o "mode=2770,gid=$(stat -c %g /var/lib/softhsm)" none /var/lib/softhsm/tokens; }
hsm_pin() { mkdir -p "$1"; printf 12345678 >"$1/hsm-pin"; }

# There is no network: Debian's packages must be there under these names.
apt-get() {
  case $* in
    'install '*.deb) dpkg --install "${@: -1}" ;;
    'install '*) dpkg -s "${@:2}" >/dev/null ;;
    'purge strongroom') dpkg --purge strongroom ;;
    *) return 1 ;;
  esac
}
