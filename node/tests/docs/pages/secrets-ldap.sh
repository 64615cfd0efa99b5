demo
printf first >password
accounts=()
for name in billing support1 support2; do accounts+=("cn=$name,ou=services," "person\ncn: $name\nsn: $name\nuserPassword: first"); done
openldap cn=strongroom, 'person\ncn: strongroom\nsn: strongroom\nuserPassword: first' ou=services, organizationalUnit "${accounts[@]}"
bind_as() { LDAPTLS_CACERT=ca.pem ldapwhoami -x -H ldaps://ldap1.example.com -D "cn=$1,dc=example,dc=com" -w "$password"; }
rejected() { fails "bind_as $1" 'Invalid credentials'; }

enter rotate-root
password=first
rejected strongroom

enter static-cred
password=$(value password)
bind_as billing,ou=services
enter rotate-role
rejected billing,ou=services

enter check-out
password=$(value password)
account=$(value service_account_name),ou=services
bind_as "$account"
enter check-in
rejected "$account"

enter creds/batch; prints distinguished_names
password=$(value password)
bind_as "$(value username),ou=services"
