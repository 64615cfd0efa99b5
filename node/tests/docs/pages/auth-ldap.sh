demo
printf reader >password
openldap ou=people, organizationalUnit ou=groups, organizationalUnit \
  cn=strongroom, 'person\nsn: strongroom\nuserPassword: reader' uid=alice,ou=people, 'inetOrgPerson\nuid: alice\ncn: Alice\nsn: Alice\nuserPassword: hers' \
  cn=dba,ou=groups, 'groupOfNames\ncn: dba\nmember: uid=alice,ou=people,dc=example,dc=com'
at_terminal -method=ldap hers; prints databases
