//! Joins the runbooks into one file, which the console serves. Each starts with a form feed and a line with its name.

use std::error::Error;
use std::path::Path;
use std::{env, fs};

const RUNBOOKS: &str = "../../deploy/runbooks";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={RUNBOOKS}");
    let mut pages = Vec::new();
    for entry in fs::read_dir(RUNBOOKS)? {
        let entry = entry?;
        if let Some(name) = entry.file_name().to_string_lossy().strip_suffix(".md") {
            pages.push(format!("\x0c{name}\n{}", fs::read_to_string(entry.path())?));
        }
    }
    pages.sort();
    Ok(fs::write(Path::new(&env::var("OUT_DIR")?).join("runbooks.txt"), pages.concat())?)
}
