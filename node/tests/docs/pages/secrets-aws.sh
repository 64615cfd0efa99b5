moto=http://127.0.0.1:5000
background moto "$CACHE/moto/bin/moto_server" -p 5000
demo
wait_for listens 5000
iam() { curl -fsS --aws-sigv4 aws:amz:us-east-1:iam --user a:b -d "Action=$1" "$moto"; }
no_generated_user() { [[ $(iam ListUsers) != *reports* ]]; }
iam 'CreateUser&UserName=strongroom'
iam 'CreateUser&UserName=billing'
iam 'CreateGroup&GroupName=reporting'
key=$(iam 'CreateAccessKey&UserName=strongroom' | grep -oP '<AccessKeyId>\K\w+')
printf unchecked >secret-key

enter config/root ACCESS_KEY_ID "$key iam_endpoint=$moto sts_endpoint=$moto"
enter rotate-root; prints access_key
[[ $(iam 'ListAccessKeys&UserName=strongroom') != *"$key"* ]]
enter creds/deploy; prints ASIA; prints session_token
enter creds/reports
succeeds 'iam ListUsers'; prints reports
enter 'lease revoke'
wait_for no_generated_user
enter static-creds
key=$(value access_key)
succeeds "iam 'ListAccessKeys&UserName=billing'"; prints "$key"
