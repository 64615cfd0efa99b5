certificates
trust_them
stand_ins
demo
signed '{"iss": "https://accounts.google.com", "aud": "http://vault/shop", "sub": "1", "email": "app@shop.iam.gserviceaccount.com", "email_verified": true,
  "google": {"compute_engine": {"project_id": "shop", "zone": "europe-west1-b", "instance_id": "7", "instance_name": "web"}}}' >token
enter -method=gcp
TENANT=t SUBSCRIPTION=s
signed '{"iss": "https://sts.windows.net/t/", "aud": "https://management.azure.com/", "tid": "t", "oid": "o",
  "xms_mirid": "/subscriptions/s/resourcegroups/shop/providers/Microsoft.Compute/virtualMachines/web"}' >token
