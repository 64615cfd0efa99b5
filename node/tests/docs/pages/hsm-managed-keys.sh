softhsm
softhsm2-util --init-token --free --label signing --so-pin 87654321 --pin 12345678
printf 12345678 >pin.txt
fresh_server < <(block hcl; static_seal)
initialise
enter decrypt/cards; prints 'card 4711'

# The claims about AES keys that have no command on the page.
transit() { strongroom write -format=json "transit/$1/cards" "${@:2}" | jq -r '.data | .plaintext // .ciphertext'; }
register() { strongroom write "sys/managed-keys/pkcs11/$1" library=hsm token_label=signing pin=@pin.txt mechanism=CKM_AES_GCM any_mount=true "${@:2}"; }
for wrong in "$C associated_data=YQ==" "${C:0:30}AAAAAAAA${C:38}" vault:v1: vault:v1:AAAAAAAAAAAAAAAAAAAAAAAAAAAA; do
  fails "transit decrypt ciphertext=$wrong" 'message authentication failed'
done
fails "transit decrypt - <<<'{\"batch_input\": [{\"ciphertext\": \"x\"}, {\"ciphertext\": \"$C\"}]}'" 400
[ "$(transit encrypt plaintext=Y2FyZCA0NzEx)" != "$C" ]
succeeds "transit decrypt associated_data=YQ== ciphertext=$(transit encrypt plaintext= associated_data=YQ==)"
[ "$(transit decrypt ciphertext="$(transit datakey/wrapped bits=256)" | base64 -d | wc -c)" = 32 ]
fails 'head -c 8193 /dev/zero | base64 | transit encrypt plaintext=-' 'at most'
fails 'transit hmac input=YQ==' 'only signs'
register next key_label=next allow_generate_key=true
fails 'strongroom write pki/keys/generate/kms managed_key_name=next' 'does not sign'
strongroom write transit/keys/cards/rotate managed_key_name=next
C=$(transit rewrap ciphertext="$C")
[[ $C == vault:v2:* ]]
strongroom delete sys/managed-keys/pkcs11/next
fails "transit decrypt ciphertext=$C" 'no such managed key'
register next key_label=next
[ "$(transit decrypt ciphertext="$C" | base64 -d)" = 'card 4711' ]
# Another key under the same label.
pkcs11-tool --module /usr/lib/softhsm/libsofthsm2.so --token-label signing --login --pin 12345678 --delete-object --type secrkey --label next
register other key_label=next allow_generate_key=true
fails 'transit encrypt plaintext=YQ==' 503
fails 'strongroom write -f sys/managed-keys/pkcs11/next/test/encrypt' 'another key'
