"""The growth benchmark, `deploy/bench/run --growth`: how the cost of each operation changes from N to 10 N records.

    __main__    options and output files
    scenarios/  what is measured: a file for each area
    runner      runs a scenario on a small and a large cluster, in turns
    report      the table and the JSON file; plot: the SVG file
    step        what a scenario gives to the runner
    meter       wall time, CPU time and peak memory of a block
    site        a cluster that can be reset to its empty state
    client      HTTP connections, and many requests at once

Each module uses only those below it.
"""
