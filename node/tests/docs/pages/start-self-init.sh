softhsm
softhsm2-util --init-token --free --label strongroom --so-pin 87654321 --pin 12345678
cat - <(block hcl) >stanzas.hcl <<HCL
seal "pkcs11" {
  lib          = "/usr/lib/softhsm/libsofthsm2.so"
  token_label  = "strongroom"
  pin          = "12345678"
  key_label    = "strongroom-seal"
  generate_key = true
}
HCL
export ADMIN_PASSWORD=the-first-password
status_says() { [[ $(strongroom status 2>&1) == *"$1"* ]]; }

fresh_server <stanzas.hcl
serves
unset VAULT_TOKEN
at_terminal -method=userpass "$ADMIN_PASSWORD"
enter 'audit list'; prints stdout/
enter rotate-keys; prints 'Key 5'
mapfile -t KEYS < <(value 'Key [0-9]')
by_owners -nonce VERIFICATION_NONCE "${OUT##*-nonce=}"

# The disk is lost, and the HSM keeps its key. SoftHSM's files do not always outlast a kill.
kill "$SERVER"
wait "$SERVER"
unset SERVER
fresh_server <stanzas.hcl
wait_for status_says 'waiting: a cluster with this seal may exist'
enter 'init -self'; prints 'Recovery Key 5'
[[ $OUT != *hvs.* ]]
serves
succeeds "strongroom login -method=userpass username=admin password=$ADMIN_PASSWORD"
