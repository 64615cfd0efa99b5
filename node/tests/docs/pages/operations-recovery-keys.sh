. "$HERE/cluster.sh"
cluster 3
LOST=$VAULT_TOKEN
# The leader collects the keys in memory, so an election discards the attempt. `submit` is then false, and `ceremony` starts over.
submit() {
  take "$@"
  for key in "${KEYS[@]:0:3}"; do
    if attempt "$COMMAND" <<<"$key"; then continue; fi
    [[ $OUT == *'is in progress. Start one'* || $OUT == *'the leader has changed'* ]] || die 'the key was refused'
    return 1
  done
}
ceremony() { local first=$NEXT; until "$1"; do NEXT=$first; done; }
generate_root() {
  local otp
  enter 'generate-root -init'
  otp=$(value 'OTP  ')
  submit generate-root NONCE "$(value Nonce)" || return
  enter -decode =OTP "=$otp" ENCODED_TOKEN "$(value 'Encoded Token')"
  VAULT_TOKEN=$OUT
}

block hcl | strongroom policy write holder -
HOLDER=$(strongroom token create -orphan -policy=holder -field=token)
strongroom policy write verifier - <<'POLICY'
path "sys/key-holders"        { capabilities = ["read"] }
path "sys/key-holders/verify" { capabilities = ["update"] }
POLICY
VERIFIER=$(strongroom token create -orphan -policy=verifier -field=token)
VAULT_TOKEN=$HOLDER
ceremony generate_root
ACCESSOR=$(strongroom token lookup -format=json "$LOST" | jq -r .data.accessor)
enter accessors; prints "$ACCESSOR"
enter 'token lookup' ACCESSOR "$ACCESSOR"
enter 'token revoke' ACCESSOR "$ACCESSOR"
VAULT_TOKEN=$LOST fails 'strongroom token lookup' 'permission denied'

VAULT_TOKEN=$HOLDER
OLD_KEYS=("${KEYS[@]}")
rotate_keys() {
  KEYS=("${OLD_KEYS[@]}")
  enter 'rotate-keys -target=recovery -init'
  submit rotate-keys NONCE "$(value Nonce)" || return
  mapfile -t KEYS < <(value 'Key [0-9]')
  submit -verify VERIFICATION_NONCE "$(grep -oP -e '-verify -nonce=\K\S+' <<<"$OUT")"
}
ceremony rotate_keys

VAULT_TOKEN=$VERIFIER enter verify-key <<<"${KEYS[4]}"
prints company-secretary
VAULT_TOKEN=$VERIFIER enter 'operator key-holders'
prints '4 of 5'

# Again, with the new keys and without a token.
VAULT_TOKEN='' fails 'strongroom operator generate-root -init' 'Code: 4'
sed -n '/^listener/,/^}/p' "$PAGE" >>/etc/strongroom/strongroom.hcl
systemctl restart strongroom
wait_for api 1 'sys/health?standbyok=true'
NEXT=0 VAULT_TOKEN='' VAULT_ADDR=http://127.0.0.1:8210
ceremony generate_root
has_secret before
NEXT=${#COMMANDS[@]}
