# Posts the forms of the page's steps, then uses the page's policy. node/tests/console takes the same steps in a browser.
dev_server

# console PATH [FIELD=VALUE…]: puts a page into $OUT. With fields, the response to that form.
console() {
  local path=$1 field fields=()
  shift
  for field; do fields+=(--data-urlencode "$field"); done
  OUT=$(curl -fsSL -b cookies -c cookies -H 'Sec-Fetch-Site: same-origin' "${fields[@]}" "$VAULT_ADDR/ui/$path")
}

console login way=token "token=$VAULT_TOKEN"
console enable/secret type=pki path=root
console enable/secret type=pki path=pki
console 'tasks/root/issuers?do=root' 'common_name=Example Root CA' key_type=ec:384 ttl=10 ttl_unit=years raise_max_ttl=true
console 'tasks/pki/issuers?do=intermediate' 'common_name=Example Issuing CA' key_type=ec:384
prints 'Sign and import'
csr=$(grep -Pzo '(?s)name="csr" value="\K[^"]+' <<<"$OUT" | tr -d '\0')
console 'tasks/pki/issuers?do=sign' "csr=$csr" parent=root/ ttl=5 ttl_unit=years
console 'tasks/pki/roles?do=create' name=web allowed_domains=example.com allow_subdomains=true key_type=ec:256 ttl=7 ttl_unit=days

enter 'token create'
console login way=token "token=$(value 'token ')"
console 'tasks/pki/certificates?do=issue'
prints '<option value="web"'
console 'tasks/pki/certificates?do=issue' role=web common_name=www.example.com
prints 'Download private key'
console tasks/pki/overview
prints www.example.com

serial=$(strongroom list -format=json pki/certs | jq -r '.[0]')
strongroom read -field=certificate root/cert/ca >root.pem
strongroom read -field=certificate pki/cert/ca >intermediate.pem
strongroom read -field=certificate "pki/cert/$serial" >www.pem
openssl verify -CAfile root.pem -untrusted intermediate.pem www.pem

console "tasks/pki/certificates/$serial?do=revoke" confirm=
console 'tasks/pki/certificates?show=revoked'
prints www.example.com
