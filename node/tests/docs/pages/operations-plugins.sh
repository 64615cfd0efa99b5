# The test plugin stands in for both versions of the Consul plugin.
PLUGINS=$REPO/node/tests/plugins
PYTHON=$CACHE/venv/bin/python
mkdir new
for file in {.,new}/openbao-plugin-secrets-consul; do
  cat >"$file" <<PY
#!$PYTHON -B
# $file
import runpy, sys
sys.path[0] = "$PLUGINS"
runpy.run_module("secrets_plugin", run_name="__main__")
PY
done

enter 'install -D'
fresh_server <<HCL
$(static_seal)
$(grep '^ *plugin_directory = ' "$PAGE")
plugin_read_paths = ["$PLUGINS", "$CACHE/venv", "$("$PYTHON" -c 'import sys; print(sys.base_prefix)')"]
HCL
initialise

enter 'plugin deregister'
[[ $OUT != *WARNING* ]]
strongroom read consul/creds/example
