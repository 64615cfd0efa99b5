. "$HERE/cluster.sh"
cluster 1
enter sys/health; prints '"sealed":false'
grep -E '^(x_forwarded_for|proxy_protocol)' "$PAGE" >settings
sed -e '/x_forwarded_for/d' -e '/^listener/r settings' /etc/strongroom/strongroom.hcl >balanced.hcl
grep ^shutdown_delay "$PAGE" >>balanced.hcl
succeeds 'strongroom operator validate-config -config=balanced.hcl'
