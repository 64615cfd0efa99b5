certificates
trust_them
stand_ins
dev_server
at_terminal -method=github a-token; prints pager
