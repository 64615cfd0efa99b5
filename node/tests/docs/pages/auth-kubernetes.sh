certificates
trust_them
stand_ins
demo
mkdir -p /run/secrets/{tokens,kubernetes.io/serviceaccount}
kubectl() { signed '{"sub": "system:serviceaccount:default:strongroom"}'; }
kubectl >/run/secrets/kubernetes.io/serviceaccount/token
tee ca.crt </run/tls/ca.pem >/run/secrets/kubernetes.io/serviceaccount/ca.crt
signed '{"aud": ["strongroom"], "sub": "system:serviceaccount:shop-eu:shop",
  "kubernetes.io": {"namespace": "shop-eu", "serviceaccount": {"name": "shop", "uid": "1"}}}' >/run/secrets/tokens/strongroom
enter kubernetes/login; prints shop-eu
rest
again; prints shop-eu
