//! Writes the seeds of each fuzz target to `DIR/TARGET/`.

use std::path::PathBuf;
use std::{fs, io};

fn main() -> io::Result<()> {
    let dir = std::env::args_os().nth(1).ok_or_else(|| io::Error::other("usage: fuzz_seeds DIR"))?;
    for target in &mux_fuzz::TARGETS {
        let corpus = PathBuf::from(&dir).join(target.name);
        fs::create_dir_all(&corpus)?;
        for (number, seed) in (target.seeds)().iter().enumerate() {
            fs::write(corpus.join(format!("seed-{number}")), seed)?;
        }
    }
    Ok(())
}
