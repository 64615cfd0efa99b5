# shellcheck shell=bash
# Stages that check the files under deploy/.

# In $WORK, what configurations refer to: server.pem, server-key.pem, ca.pem, hsm-pin, seal-key and data/.
create_server_files() {
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 1 -subj '/CN=localhost' \
    -addext 'subjectAltName=DNS:localhost' -keyout "$WORK/server-key.pem" -out "$WORK/server.pem"
  cp "$WORK/server.pem" "$WORK/ca.pem"
  printf 12345678 >"$WORK/hsm-pin"
  printf '%064d' 1 >"$WORK/seal-key"
  mkdir "$WORK/data"
}

prepare_unit() { ensure_packages systemd; }
run_unit() {
  # The unit names the installed binary; verify wants one that is there.
  sed "s#^ExecStart=/usr/local/bin/strongroom#ExecStart=/bin/true#" deploy/systemd/strongroom.service >"$WORK/strongroom.service"
  SYSTEMD_LOG_LEVEL=warning systemd-analyze verify "$WORK/strongroom.service"
}

prepare_haproxy() { ensure_packages haproxy openssl; }
# The addresses are only parsed: nothing listens or connects.
run_haproxy() {
  local config
  create_server_files
  cat "$WORK/server.pem" "$WORK/server-key.pem" >"$WORK/lb.pem"
  for config in deploy/haproxy/*.cfg; do
    STRONGROOM_LB_BIND=127.0.0.1:8200 STRONGROOM_LB_CERT=$WORK/lb.pem STRONGROOM_LB_CA=$WORK/ca.pem \
      STRONGROOM_NODE_1=127.0.0.1:8210 STRONGROOM_NODE_2=127.0.0.1:8220 STRONGROOM_NODE_3=127.0.0.1:8230 \
      STRONGROOM_LB_KMIP_BIND=127.0.0.1:5696 STRONGROOM_KMIP_1=127.0.0.1:5716 STRONGROOM_KMIP_2=127.0.0.1:5726 \
      haproxy -c -f "$config"
  done
}

prepare_samples() { ensure_packages openssl softhsm2; }
run_samples() {
  local sample module
  module=$(softhsm_module)
  create_server_files
  for sample in deploy/config/*.hcl deploy/config/three-nodes/*.hcl; do
    sed -e "s#/etc/strongroom/tls#$WORK#" -e "s#/run/credentials/strongroom.service#$WORK#" -e "s#/var/lib/strongroom#$WORK/data#" \
      -e "s#/usr/lib/softhsm/libsofthsm2.so#$module#" "$sample" >"$WORK/$(basename "$sample")"
    "$STRONGROOM_BIN" operator validate-config -config="$WORK/$(basename "$sample")"
  done
}

prepare_alerts() { ensure_promtool; }
run_alerts() {
  promtool check rules deploy/monitoring/alerts.yml
  promtool test rules deploy/monitoring/*_test.yml
}

prepare_helm() {
  ensure_packages openssl softhsm2 python3 python3-venv
  ensure_chart_tools
}
# Rendered by Helm's own engine, and checked against Kubernetes' schemas; the server validates the configurations in it.
run_helm() {
  local config module
  module=$(softhsm_module)
  create_server_files
  mkdir "$WORK/chart"
  "$STRONGROOM_CHART_VENV/bin/python" deploy/helm/check.py "$WORK/chart"
  for config in "$WORK"/chart/*.hcl; do
    sed -i -e "s#/run/strongroom/tls/tls.crt#$WORK/server.pem#" -e "s#/run/strongroom/tls/tls.key#$WORK/server-key.pem#" \
      -e "s#/run/strongroom/tls/ca.crt#$WORK/ca.pem#" -e "s#/var/lib/strongroom#$WORK/data#" -e "s#/run/strongroom/seal/pin#$WORK/hsm-pin#" \
      -e "s#/run/strongroom/seal/key#$WORK/seal-key#" -e "s#/usr/lib/hsm/libvendor.so#$module#" "$config"
    STRONGROOM_API_ADDR=https://strongroom-0:8200 STRONGROOM_RAFT_NODE_ID=strongroom-0 "$STRONGROOM_BIN" operator validate-config -config="$config"
  done
}

prepare_kubelet() {
  require_namespaces
  as_root unshare --user true || skip 'this machine does not allow user namespaces'
  ensure_kubernetes || skip 'needs Kubernetes, etcd and Helm: micromamba and conda-forge, or these programs on PATH'
  ensure_container_runtime
}
run_kubelet() { as_root env PATH="$PATH" STRONGROOM_CACHE="$STRONGROOM_CACHE" deploy/helm/check-kubelet "$STRONGROOM_BIN"; }

prepare_ansible() { ensure_packages "${RUN_PACKAGES[@]}" ansible-core curl jq; }
run_ansible() { deploy/ansible/check; }

# debootstrap and the image build download packages while they run.
prepare_packages() {
  require_namespaces
  ensure_packages "${CONTAINER_PACKAGES[@]}" binutils debootstrap git python3 rpm
  need_crates
  ensure_package_lists
  (cd "$WORK" && apt-get download -q base-files)
}
run_packages() {
  # Compressing the symbols four times would take most of the time.
  strip -o "$WORK/stripped" "$STRONGROOM_BIN"
  deploy/release --binary "$WORK/stripped" --out "$WORK/release"
  deploy/package/check "$WORK/release"
}

prepare_image() { ensure_packages "${RUN_PACKAGES[@]}"; }
run_image() { as_root deploy/image/check "$WORK/../packages/release" "$WORK/../packages/stripped"; }
