# Sourced from the repository's root. Puts the programs that .ci/install keeps outside the system on the path.
tools=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/tools")
export PATH=$tools/rust/bin:$tools/cargo-deny/bin:$tools/cargo-nextest/bin:$tools/mdbook/bin:$tools/lychee/bin:$PATH:/usr/sbin:/sbin
