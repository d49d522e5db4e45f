use anyhow::Context as _;
use rand::{Rng, RngExt as _};
use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

/// Size of the unit that a disk loses or misplaces, in bytes.
const PAGE_BYTES: u64 = 4096;

/// Number of attempts to find a page whose corruption changes the file, before falling back to a bit flip.
const PAGE_TRIES: usize = 16;

/// Corrupts a random file: flips a bit, truncates it, zeroes a page or swaps two pages. Returns a description.
pub(super) fn inflict(data: &Path, random: &mut impl Rng) -> anyhow::Result<String> {
    let mut files = Vec::new();
    collect(data, &mut files)?;
    files.retain(|(_, bytes)| *bytes > 0);
    files.sort();
    anyhow::ensure!(!files.is_empty(), "{} contains no files to corrupt", data.display());
    let (path, bytes) = files.swap_remove(random.random_range(0..files.len()));
    let name = path.strip_prefix(data).unwrap_or(&path).display().to_string();
    let file = OpenOptions::new().read(true).write(true).open(&path)?;
    // Bit flips are the most frequent, because they apply to every file.
    let done = match random.random_range(0..10_usize) {
        0..2 => Some(cut(&file, bytes, random)?),
        2..6 => None,
        6..8 => zero(&file, bytes, random)?,
        _ => swap(&file, bytes, random)?,
    };
    let what = match done {
        Some(what) => what,
        // Fall back to a bit flip if the file has no suitable pages.
        None => flip(&file, bytes, random)?,
    };
    Ok(format!("{name}: {what}"))
}

fn cut(file: &File, bytes: u64, random: &mut impl Rng) -> anyhow::Result<String> {
    let at = random.random_range(0..bytes);
    file.set_len(at)?;
    Ok(format!("truncated to {at} of {bytes} bytes"))
}

fn flip(file: &File, bytes: u64, random: &mut impl Rng) -> anyhow::Result<String> {
    let (at, bit) = (random.random_range(0..bytes), random.random_range(0..8_u8));
    let mut byte = [0];
    file.read_exact_at(&mut byte, at)?;
    file.write_all_at(&[byte[0] ^ (1 << bit)], at)?;
    Ok(format!("bit {bit} of byte {at} of {bytes} flipped"))
}

/// Zeroes a page, which may be the partial last one. Returns `None` if all sampled pages were already zero.
fn zero(file: &File, bytes: u64, random: &mut impl Rng) -> anyhow::Result<Option<String>> {
    let pages = bytes.div_ceil(PAGE_BYTES);
    for _ in 0..PAGE_TRIES {
        let number = random.random_range(0..pages);
        let page = read(file, number, bytes)?;
        if page.iter().any(|byte| *byte != 0) {
            file.write_all_at(&vec![0; page.len()], number * PAGE_BYTES)?;
            return Ok(Some(format!("page {number} of {pages} zeroed")));
        }
    }
    Ok(None)
}

/// Swaps two whole pages. Returns `None` if no sampled pair differed.
fn swap(file: &File, bytes: u64, random: &mut impl Rng) -> anyhow::Result<Option<String>> {
    let pages = bytes / PAGE_BYTES;
    if pages < 2 {
        return Ok(None);
    }
    for _ in 0..PAGE_TRIES {
        let (one, other) = (random.random_range(0..pages), random.random_range(0..pages));
        let (first, second) = (read(file, one, bytes)?, read(file, other, bytes)?);
        if first != second {
            file.write_all_at(&second, one * PAGE_BYTES)?;
            file.write_all_at(&first, other * PAGE_BYTES)?;
            return Ok(Some(format!("pages {one} and {other} of {pages} swapped")));
        }
    }
    Ok(None)
}

/// Reads a page. The last page of the file may be partial.
fn read(file: &File, number: u64, bytes: u64) -> anyhow::Result<Vec<u8>> {
    let from = number * PAGE_BYTES;
    let mut page = vec![0; usize::try_from(PAGE_BYTES.min(bytes - from))?];
    file.read_exact_at(&mut page, from)?;
    Ok(page)
}

fn collect(dir: &Path, files: &mut Vec<(PathBuf, u64)>) -> anyhow::Result<()> {
    for entry in fs::read_dir(dir).with_context(|| dir.display().to_string())? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        if metadata.is_dir() {
            collect(&entry.path(), files)?;
        } else {
            files.push((entry.path(), metadata.len()));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{SeedableRng as _, rngs::StdRng};

    /// Applies `harm` to a file with the contents `before`, and returns the new contents.
    fn after(before: &[u8], harm: impl FnOnce(&File, u64, &mut StdRng)) -> Vec<u8> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(&path, before).unwrap();
        let file = OpenOptions::new().read(true).write(true).open(&path).unwrap();
        harm(&file, before.len() as u64, &mut StdRng::seed_from_u64(1));
        fs::read(&path).unwrap()
    }

    #[test]
    fn zeroing_clears_a_nonempty_page_and_keeps_the_length() {
        // The first page is all zeros, so only the partial second page can be zeroed.
        let mut before = vec![0; 5_000];
        before[4_500] = 7;
        let found = after(&before, |file, bytes, random| {
            assert_eq!(zero(file, bytes, random).unwrap().as_deref(), Some("page 1 of 2 zeroed"));
        });
        assert_eq!(found, vec![0; 5_000]);
        after(&[0; 5_000], |file, bytes, random| assert_eq!(zero(file, bytes, random).unwrap(), None));
    }

    #[test]
    fn swapping_exchanges_two_different_pages() {
        let before = [vec![1; 4_096], vec![2; 4_096], vec![3; 10]].concat();
        let found =
            after(&before, |file, bytes, random| assert!(swap(file, bytes, random).unwrap().is_some()));
        assert_eq!(found, [vec![2; 4_096], vec![1; 4_096], vec![3; 10]].concat());
        for same in [vec![1; 8_192], vec![1; 8_191]] {
            after(&same, |file, bytes, random| assert_eq!(swap(file, bytes, random).unwrap(), None));
        }
    }
}
