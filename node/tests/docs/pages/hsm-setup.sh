softhsm
rest
hsm_pin /run/credentials/strongroom.service
fresh_server < <(block hcl)
initialise
