//! Sets the soname, whose number changes only when the ABI breaks.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // `nodelete` keeps the code mapped after `dlclose`, when a name lookup may still be running.
    println!("cargo::rustc-cdylib-link-arg=-Wl,-soname,libringbolt.so.0,-z,nodelete");
}
