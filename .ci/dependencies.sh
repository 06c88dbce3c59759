# Keeps compiled dependencies between clones. The workspace's own crates are never kept: Cargo judges them by file times,
# and could mistake those of another clone for current.
# shellcheck shell=bash

# Cargo rebuilds only what a new lock file changes, so the kept set serves until the compiler or its flags change.
dependency_cache() { echo "$CACHE/dependencies/$({ rustc --version && cat .cargo/config.toml; } | sha256sum | cut -c 1-16)"; }

restore_dependencies() {
  local kept
  kept=$(dependency_cache)
  [[ -d $kept && ! -d $TARGET/debug ]] || return 0
  mkdir -p "$TARGET"
  cp --archive "$kept/." "$TARGET"
  echo "Restored the compiled dependencies from $kept."
}

save_dependencies() {
  local kept copy tuple
  kept=$(dependency_cache)
  ! cat Cargo.toml Cargo.lock | cmp --silent - "$kept/manifests" || return 0
  # Only the latest set is kept, because each takes over a gigabyte.
  rm -rf "${kept%/*}"
  mkdir -p "${kept%/*}"
  copy=$(mktemp --directory "$kept.XXXXXX")
  tuple=$(rustc --print host-tuple)
  (cd "$TARGET" && cp --archive --parents CACHEDIR.TAG {.,"$tuple"}/debug/build "$copy")
  # `cargo clean` needs the tag, and does not take the target from .cargo/config.toml.
  cargo clean --locked --quiet --workspace --target "$tuple" --target-dir "$copy"
  [[ -z $(find "$copy" -path '*/debug/build/mgmt*/*' -print -quit) ]] || die "cargo clean left workspace crates in $copy"
  cat Cargo.toml Cargo.lock >"$copy/manifests"
  mv --no-target-directory "$copy" "$kept"
}
