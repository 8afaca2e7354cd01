//! Compiles Lua 5.1 from the sources in the crate `lua-src`, with `hash_whole_strings.h`.

use std::env;

const HEADER: &str = "hash_whole_strings.h";

fn main() {
    println!("cargo:rerun-if-changed={HEADER}");
    // `lua-src` takes compiler flags only from the environment. The compiler runs in this crate's directory.
    let flags = format!("{} -I. -DLUA_USER_H=<{HEADER}>", env::var("CFLAGS").unwrap_or_default());
    #[expect(unsafe_code, reason = "the environment is the only way to pass flags")]
    // SAFETY: this program has started no thread that could read the environment.
    unsafe {
        env::set_var("CFLAGS", flags);
    }
    let lua = lua_src::Build::new().build(lua_src::Lua51);
    println!("cargo:rustc-link-search=native={}", lua.lib_dir().display());
    // All of it, because mlua, which calls it, comes later in the linker's order.
    lua.libs().iter().for_each(|name| println!("cargo:rustc-link-lib=static:+whole-archive={name}"));
}
