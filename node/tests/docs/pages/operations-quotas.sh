demo
strongroom auth enable userpass
strongroom write auth/userpass/users/app password=example
rest
strongroom write sys/quotas/config enable_rate_limit_response_headers=true
log_in() { curl --http1.1 -s -i -d '{"password": "example"}' "$VAULT_ADDR/v1/auth/userpass/login/app"; }
responds() { [[ $(log_in) =~ $1 ]]; }
# A node may miss the cluster's first rate limit for a few requests.
wait_for responds 'x-ratelimit-limit: 10'
wait_for responds '^HTTP/1.1 429.*retry-after'
succeeds 'strongroom read auth/userpass/users/app'

strongroom delete sys/quotas/rate-limit/logins
strongroom write sys/quotas/lease-count/logins path=auth/userpass/ max_leases=1
succeeds log_in; prints 'HTTP/1.1 429'; prints 'lease count quota exceeded'
