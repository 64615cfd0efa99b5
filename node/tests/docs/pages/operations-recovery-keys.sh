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

block hcl | strongroom policy write holder -
HOLDER=$(strongroom token create -orphan -policy=holder -field=token)
VAULT_TOKEN=$HOLDER
generate_root
ACCESSOR=$(strongroom token lookup -format=json "$LOST" | jq -r .data.accessor)
enter accessors; prints "$ACCESSOR"
enter 'token lookup' ACCESSOR "$ACCESSOR"
enter 'token revoke' ACCESSOR "$ACCESSOR"
VAULT_TOKEN=$LOST fails 'strongroom token lookup' 'permission denied'

VAULT_TOKEN=$HOLDER
enter 'rotate-keys -target=recovery -init'
by_owners rotate-keys NONCE "$(value Nonce)"
mapfile -t KEYS < <(value 'Key [0-9]')
NONCE=$(api 1 sys/rotate/recovery/verify | jq -r '.data.nonce // .nonce')
prints "$NONCE"
by_owners -verify VERIFICATION_NONCE "$NONCE"

# Again, with the new keys and without a token.
VAULT_TOKEN='' fails 'strongroom operator generate-root -init' 'Code: 4'
sed -n '/^listener/,/^}/p' "$PAGE" >>/etc/strongroom/strongroom.hcl
systemctl restart strongroom
wait_for api 1 'sys/health?standbyok=true'
NEXT=0 VAULT_TOKEN='' VAULT_ADDR=http://127.0.0.1:8210
generate_root
has_secret before
NEXT=${#COMMANDS[@]}
