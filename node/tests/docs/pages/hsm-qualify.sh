softhsm
softhsm2-util --init-token --free --label strongroom --so-pin 87654321 --pin 12345678
hsm_pin /etc/strongroom
export XDG_STATE_HOME=$PWD/state
block hcl >seal.hcl
before -watch
prints 'Recommended stanza'
grep -A7 ^Verdicts <<<"$OUT"
before -new-challenge
pkcs11-tool --module /usr/lib/softhsm/libsofthsm2.so --token-label strongroom --login --pin 12345678 \
  --keygen --key-type aes:32 --label strongroom-seal --sensitive --private
before -format=json
prints 'Same key'
