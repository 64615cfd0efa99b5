certificates
trust_them
stand_ins
demo
at_terminal -method=github a-token; prints pager
