dev_server
enter -field=password; prints second
enter curl; prints '"username": "shop"'
enter -version=1; prints first
enter -cas=3
fails "$COMMAND" check-and-set
enter 'metadata put'
fails 'strongroom kv put -mount=kv shop/db password=x' check-and-set
READ='strongroom kv get -mount=kv -field=password shop/db'
enter 'kv delete'
fails "$READ" ''
enter 'kv undelete'
succeeds "$READ"; prints third
enter 'metadata delete'
fails "$READ" ''
rest
succeeds 'strongroom kv get -version=1 -field=password legacy/shop/db'; prints first
