dev_server
enter 'strongroom read'; prints example-value
enter 'strongroom list'; prints session
refused 'strongroom read' 'No value found'
fails 'strongroom secrets disable cubbyhole' cubbyhole
fails 'strongroom secrets enable -path=other cubbyhole' cubbyhole
