use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

/// Adds the names of the fault points in the Rust sources below `dir` to `found`.
pub fn collect_fault_points(dir: &Path, found: &mut BTreeSet<String>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            collect_fault_points(&path, found)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path)?;
            let calls = text.split("fault::point(\"").skip(1);
            found.extend(calls.filter_map(|rest| rest.split_once("\")")).map(|(name, _)| name.to_owned()));
        }
    }
    Ok(())
}
