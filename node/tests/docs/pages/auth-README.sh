demo
at_terminal 'strongroom login' example-password; prints shop
enter -user-lockout-threshold
LOGIN='strongroom login -no-store -method=userpass -path=staff username=alice'
for _ in 1 2 3; do fails "$LOGIN password=wrong" 'invalid username or password'; done
fails "$LOGIN password=example-password" 'permission denied'
enter sys/locked-users; prints alice
enter unlock
succeeds "$LOGIN password=example-password"
VAULT_TOKEN='' strongroom token lookup
strongroom auth move auth/staff auth/people
fails "VAULT_TOKEN='' strongroom token lookup" 'permission denied'
LOGIN=${LOGIN/staff/people}
succeeds "${LOGIN/ -no-store/} password=example-password"
VAULT_TOKEN='' strongroom token lookup
strongroom auth disable people
fails "VAULT_TOKEN='' strongroom token lookup" 'permission denied'
fails "$LOGIN password=example-password" 'permission denied'
