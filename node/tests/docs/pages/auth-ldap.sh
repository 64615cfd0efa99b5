certificates
dev_server
cp /run/tls/ca.pem .
printf reader >password
{
  printf 'include /etc/ldap/schema/%s.schema\n' core cosine nis inetorgperson
  printf '%s\n' 'moduleload /usr/lib/ldap/back_mdb' 'TLSCertificateFile /run/tls/server.pem' 'TLSCertificateKeyFile /run/tls/server-key.pem' \
    'database mdb' 'suffix dc=example,dc=com' "directory $HOME"
} >slapd.conf
printf 'dn: %sdc=example,dc=com\nobjectClass: %b\n\n' '' domain ou=people, organizationalUnit ou=groups, organizationalUnit \
  cn=strongroom, 'person\nuserPassword: reader' uid=alice,ou=people, 'inetOrgPerson\nuid: alice\nuserPassword: hers' \
  cn=dba,ou=groups, 'groupOfNames\ncn: dba\nmember: uid=alice,ou=people,dc=example,dc=com' | slapadd -s -f slapd.conf
background slapd prlimit --nofile=1024 slapd -d stats -f slapd.conf -h ldaps://127.0.0.1
wait_for listens 636
at_terminal -method=ldap hers; prints databases
