demo
enter decrypt/orders; prints 'card 4711'
enter rewrap; prints vault:v2:
enter min_decryption_version
fails "strongroom write transit/decrypt/orders ciphertext=$CIPHERTEXT" "too old"
enter verify; prints true
certificates
openssl req -new -key /run/tls/server-key.pem -subj /CN=releases -out template.csr
succeeds 'strongroom write -field=csr transit/keys/releases/csr csr=@template.csr'
openssl x509 -req -CA /run/tls/ca.pem -CAkey /run/tls/ca-key.pem -extfile <(echo basicConstraints=CA:FALSE) <<<"$OUT" | cat - /run/tls/ca.pem >chain.pem
strongroom write transit/keys/releases/set-certificate certificate_chain=@chain.pem
strongroom write -f transit/keys/old
enter soft-delete
ENCRYPT='strongroom write transit/encrypt/orders plaintext=YQ=='
fails "$ENCRYPT" soft-deleted
rest
succeeds "$ENCRYPT"

strongroom write transit/keys/inbox type=mlkem-768
CIPHERTEXT=$(strongroom write -field=ciphertext transit/encrypt/inbox plaintext=YQ==)
succeeds "strongroom write transit/decrypt/inbox ciphertext=$CIPHERTEXT"; prints YQ==
