# shellcheck shell=bash
# Stages that read the source and start no server.

prepare_format() {
  need_rust
  ensure_rust_components
}
run_format() { cargo fmt --all --check; }

prepare_shell() { ensure_packages shellcheck; }
# A script is a file named *.sh, or one whose first line names a shell.
run_shell() {
  local scripts
  find . \( -name .git -o -name target -o -path ./release \) -prune -o -type f -exec awk '
    FILENAME ~ /\.sh$/ || /^#!.*[\/ ](ba|da)?sh( |$)/ { print FILENAME }
    { nextfile }' {} + | sort >"$WORK/scripts"
  mapfile -t scripts <"$WORK/scripts"
  shellcheck -x -P SCRIPTDIR "${scripts[@]}"
  record summary "${#scripts[@]} scripts"
}

prepare_python() { ensure_python_linters; }
run_python() {
  local files file folder code=0
  local -A sources=()
  "$STRONGROOM_VENV/bin/ruff" check --no-cache || code=$?
  "$STRONGROOM_VENV/bin/ruff" check --no-cache --show-files >"$WORK/files"
  mapfile -t files < <(grep '\.py$' "$WORK/files")
  for file in "${files[@]#"$(pwd -P)"/}"; do
    case /$file in
      */tests/* | */test_*.py | */conftest.py) ;;
      *) sources[$(dirname "$file")]+=$file$'\n' ;;
    esac
  done
  # Folder by folder: scripts in different folders may have the same module name.
  for folder in "${!sources[@]}"; do
    printf %s "${sources[$folder]}" >"$WORK/sources"
    "$STRONGROOM_VENV/bin/mypy" --cache-dir "$STRONGROOM_CACHE/mypy/$folder" "@$WORK/sources" || code=$?
  done
  [ $code -ne 0 ] || record summary "${#files[@]} files"
  return $code
}

prepare_workflows() {
  ensure_actionlint || skip 'needs actionlint: micromamba and conda-forge, or the program on PATH'
  # actionlint passes it the scripts in the workflows.
  ensure_packages shellcheck
}
run_workflows() {
  ensure_actionlint
  actionlint .github/workflows/*.y*ml
}

prepare_dependencies() {
  need_crates
  ensure_deny
}
run_dependencies() {
  cargo deny --locked check bans licenses sources
  # Cargo may give these two different versions of syn whenever it rewrites the lock file. Only the FIPS build compiles them together.
  [ "$(awk -v RS= '/"prettyplease[" ]/' Cargo.lock | grep '^ "syn[" ]' | sort -u | wc -l)" -le 1 ] ||
    die 'the FIPS build would not compile: in Cargo.lock, give bindgen the version of syn that prettyplease has'
}

prepare_advisories() {
  ensure_packages git ca-certificates
  GIT_TERMINAL_PROMPT=0 timeout 60 git ls-remote https://github.com/RustSec/advisory-db HEAD 2>"$WORK/error" ||
    skip "no network access to the advisory database: $(tail -n 1 "$WORK/error")"
  prepare_dependencies
}
run_advisories() { cargo deny --locked check advisories; }

prepare_site() {
  ensure_packages python3
  ensure_mdbook
}
run_site() { deploy/site/build "$WORK"; }

prepare_runner() {
  ensure_packages git
  need_pytest
  need_nextest
}
run_runner() { test_suite pytest "$STRONGROOM_VENV/bin/python" -m pytest --timeout=180 deploy/testing/tests; }

prepare_clippy() {
  need_compiler
  ensure_rust_components
}
run_clippy() { deploy/cargo clippy --locked --workspace --all-targets --keep-going -- -D warnings; }

prepare_rustdoc() { need_compiler; }
# Private items are documented too, so links to them lead somewhere.
run_rustdoc() {
  RUSTDOCFLAGS='-D warnings -A rustdoc::private_intra_doc_links' \
    deploy/cargo doc --locked --workspace --no-deps --document-private-items --quiet --keep-going
}

prepare_public_paths() {
  ensure_packages git python3
  need_compiler
}
run_public_paths() { skippable deploy/public-paths; }
