# `just` lists what there is; `.ci/run` is what must pass before a push.

[private]
default:
    @just --list

# The default tier of checks and tests; `just verify --integration` runs the next, `--full` all, `just verify STAGE` one. Changes no file
verify *args:
    deploy/test {{args}}

# The quick part of `verify`: no server is started
check:
    deploy/test format shell python dependencies clippy

# Rewrites files: format, and what clippy can repair by itself
fix:
    deploy/cargo fmt --all
    deploy/cargo clippy --locked --workspace --all-targets --fix --allow-dirty --allow-staged

# The Rust tests that are not ignored, or those of them that match: `just test forwarding`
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
