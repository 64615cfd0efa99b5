dev_server
strongroom secrets enable kv
enter 'read sys/mounts/kv'; prints seal_wrap_state
