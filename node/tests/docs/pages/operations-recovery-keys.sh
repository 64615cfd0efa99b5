. "$HERE/cluster.sh"
cluster 3
LOST=$VAULT_TOKEN
generate_root() {
  local otp
  enter 'generate-root -init'
  otp=$(value 'OTP  ')
  by_owners generate-root NONCE "$(value Nonce)"
  enter -decode =OTP "=$otp" ENCODED_TOKEN "$(value 'Encoded Token')"
  VAULT_TOKEN=$OUT
}

VAULT_TOKEN=$(strongroom token create -policy=default -field=token)
generate_root
ACCESSOR=$(strongroom token lookup -format=json "$LOST" | jq -r .data.accessor)
enter accessors; prints "$ACCESSOR"
enter 'token lookup' ACCESSOR "$ACCESSOR"
enter 'token revoke' ACCESSOR "$ACCESSOR"
VAULT_TOKEN=$LOST fails 'strongroom token lookup' 'permission denied'

enter 'rotate-keys -target=recovery -init'
by_owners rotate-keys NONCE "$(value Nonce)"
mapfile -t KEYS < <(value 'Key [0-9]')
NONCE=$(api 1 sys/rekey-recovery-key/verify | jq -r .nonce)
prints "$NONCE"
by_owners -verify VERIFICATION_NONCE "$NONCE"

# Again, with the new keys and without a token.
VAULT_TOKEN='' fails 'strongroom operator generate-root -init' 'Code: 4'
block hcl >>/etc/strongroom/strongroom.hcl
systemctl restart strongroom
voters 3
NEXT=0 VAULT_TOKEN='' VAULT_ADDR=http://127.0.0.1:8210
generate_root
has_secret before
NEXT=${#COMMANDS[@]}
