demo
strongroom auth enable userpass
strongroom write auth/userpass/users/app password=example
rest
strongroom write sys/quotas/config enable_rate_limit_response_headers=true
log_in() { curl -s -i -d '{"password": "example"}' "$VAULT_ADDR/v1/auth/userpass/login/app"; }
is_limited() { [[ $(log_in) == 'HTTP/1.1 429'*retry-after* ]]; }
succeeds log_in; prints 'x-ratelimit-limit: 10'
wait_for is_limited

strongroom delete sys/quotas/rate-limit/logins
strongroom write sys/quotas/lease-count/logins path=auth/userpass/ max_leases=1
succeeds log_in; prints 'HTTP/1.1 429'; prints 'lease count quota exceeded'
