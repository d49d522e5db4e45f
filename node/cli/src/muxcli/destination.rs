//! Where the rows go. A file gets its name only after the last row, so an interrupted export never looks finished.

use super::export::print_rows;
use super::failure::Failure;
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

pub(super) enum Destination {
    StandardOutput,
    File { file: File, partial: PathBuf, path: PathBuf },
}

impl Destination {
    pub(super) fn open(path: Option<&Path>) -> Result<Self, Failure> {
        let Some(path) = path else { return Ok(Self::StandardOutput) };
        if path.symlink_metadata().is_ok_and(|existing| !existing.is_file()) {
            return Err(Failure::Usage(format!(
                "{} is not a regular file: name a file, or omit --output to write to standard output",
                path.display()
            )));
        }
        let extension = path.extension().unwrap_or_default();
        if ["xlsx", "xls", "ods"].into_iter().any(|workbook| extension.eq_ignore_ascii_case(workbook)) {
            return Err(Failure::Usage(
                "the export is not a workbook: name a .csv file, which spreadsheets open".into(),
            ));
        }
        let partial = path.with_extension(format!("{:08x}.partial", rand::random::<u32>()));
        let file = File::options().write(true).create_new(true).mode(0o600).open(&partial);
        Ok(Self::File {
            file: file.map_err(|error| unwritable(path, &error))?,
            partial,
            path: path.to_owned(),
        })
    }

    pub(super) fn write(&mut self, rows: &str) -> Result<(), Failure> {
        match self {
            Self::StandardOutput => print_rows(rows),
            Self::File { file, path, .. } => {
                file.write_all(rows.as_bytes()).map_err(|error| unwritable(path, &error))
            }
        }
    }

    pub(super) fn finish(self) -> Result<(), Failure> {
        let Self::File { file, partial, path } = &self else { return Ok(()) };
        file.sync_all().and_then(|()| fs::rename(partial, path)).map_err(|error| unwritable(path, &error))
    }
}

impl Drop for Destination {
    fn drop(&mut self) {
        if let Self::File { partial, .. } = self {
            // A finished export has renamed the file already.
            let _ = fs::remove_file(partial);
        }
    }
}

fn unwritable(path: &Path, error: &std::io::Error) -> Failure {
    Failure::Refused(format!("cannot write {}: {error}", path.display()))
}
