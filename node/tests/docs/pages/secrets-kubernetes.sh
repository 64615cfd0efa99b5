certificates
stand_ins
demo
cp /run/tls/ca.pem ca.crt
signed '{"sub": "system:serviceaccount:default:strongroom"}' >token
enter creds/deploy; prints v-root-deploy-
enter 'lease revoke' LEASE_ID "$(value lease_id)"
wait_for grep -q 'DELETE /api/v1/namespaces/shop/serviceaccounts/' /run/logs/stand-ins
