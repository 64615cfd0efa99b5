fresh_server < <(static_seal)
enter -break-glass-shares
serves
