//! Embeds the console's files, and sets `cfg(unoptimised)`, so that such a build can say that it is one.

use std::path::Path;
use std::{env, fs, io};

const CONSOLE: &str = "src/http/console/assets";

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed={CONSOLE}");
    println!("cargo::rustc-check-cfg=cfg(unoptimised)");
    if env::var("OPT_LEVEL").is_ok_and(|level| level == "0") {
        println!("cargo::rustc-cfg=unoptimised");
    }
    let mut rows = Vec::new();
    for file in fs::read_dir(CONSOLE)? {
        let name = file?.file_name().display().to_string();
        let content = format!("include_bytes!(concat!(env!(\"CARGO_MANIFEST_DIR\"), \"/{CONSOLE}/{name}\"))");
        rows.push(format!("(\"{name}\", {content}),"));
    }
    rows.sort();
    let out = env::var_os("OUT_DIR").expect("cargo sets it");
    fs::write(Path::new(&out).join("console_files.rs"), format!("&[{}]", rows.concat()))
}
