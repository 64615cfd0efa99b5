# `just` lists what there is; `.ci/run` is what must pass before a push.

[private]
default:
    @just --list

# The default tier of tests; `just verify --integration` runs the slower ones, `--full` all, `just verify STAGE` one. Changes no file
verify *args:
    deploy/test {{args}}

# The lint tier: no server is started
check:
    deploy/test --lint

# Rewrites files: format, and what clippy can repair by itself
fix:
    deploy/cargo fmt --all
    deploy/cargo clippy --locked --workspace --all-targets --fix --allow-dirty --allow-staged

# The Rust tests that need no other program, or all that match: `just test --run-ignored all forwarding`
test *args:
    deploy/cargo nextest run --locked --workspace {{args}}

# Nodes die in every step of every change of keys and seals: about half an hour
seal-matrix:
    deploy/cargo nextest run --locked --workspace --run-ignored all interrupted::

# Three nodes behind HAProxy on this machine; `just demo stop` ends them
demo *args:
    deploy/try-it {{args}}

# Requests per second, restart time and memory, beside an OpenBao cluster
bench *args:
    deploy/bench/run {{args}}
