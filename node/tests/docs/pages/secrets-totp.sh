demo
before code/alice
grep -q PNG alice.png
enter code/alice 123456 "$(strongroom read -field=code totp/code/alice)"; prints true
fails "$COMMAND" 'already used'
enter code/registrar
[[ $(oathtool --totp -b -w 4 -N '1 minute ago' Y64VEVMBTSXCYIWRSHRNDZW62MPGVU2G) == *"${OUT:?}"* ]]
