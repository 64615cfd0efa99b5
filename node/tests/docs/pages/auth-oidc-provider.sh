dev_server
enter curl; prints authorization_endpoint
