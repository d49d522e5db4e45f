//! Exports the symbols that derive a simulation's randomness from its seed (src/sim/entropy/symbols.rs), because some
//! crates look up `getrandom` by name at run time.

const SYMBOLS: [&str; 3] = ["getrandom", "getentropy", "syscall"];

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    for symbol in SYMBOLS {
        println!("cargo::rustc-link-arg-bin=simulate=-Wl,--export-dynamic-symbol={symbol}");
        println!("cargo::rustc-link-arg-bin=mutants=-Wl,--export-dynamic-symbol={symbol}");
        println!("cargo::rustc-link-arg-tests=-Wl,--export-dynamic-symbol={symbol}");
    }
}
