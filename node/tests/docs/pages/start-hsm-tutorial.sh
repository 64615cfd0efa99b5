# The page starts its own server, and pipes `status`, which exits with 2 while the server is sealed.
set +o pipefail
