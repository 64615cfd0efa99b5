dev_server
# The test cannot scan a QR code, so it replaces the key and reads the URL.
before 'strongroom login'
grep -q PNG alice.png
strongroom write identity/mfa/method/totp/admin-destroy method_id="$METHOD" entity_id="$ENTITY"
KEY=$(strongroom write -field=url identity/mfa/method/totp/admin-generate method_id="$METHOD" entity_id="$ENTITY" | grep -oP 'secret=\K\w+')
at_terminal 'strongroom login' first "$(oathtool --totp -b "$KEY")"; prints token_accessor
enter mfa/validate 123456 "$(oathtool --totp -b -N '30 seconds' "$KEY")"; prints client_token
