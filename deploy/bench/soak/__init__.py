"""The soak run, `deploy/bench/run --soak`: whether a cluster under steady load serves every request and stops growing.

    __main__    options, the schedule, the report
    checks      what must hold at the end: leases, the backup, the secondary
    sampler     what each node uses
    load        the clients
    testbed     two sites and HAProxy; key rotation and node replacement
    trend       whether a series has leveled off

Each module uses only those below it.
"""
