//! Who may read a secret: its owner, and a group that it was given to on purpose. Kubernetes mounts secrets for the group of
//! `fsGroup`, read-only and with a mode of its own, so refused is only what every user can read.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

/// What to do about a directory in place of a file.
pub const NO_FILE_REMEDY: &str = "put the file there: Docker makes a directory where a file that it shall mount is missing, so \
                                         remove that one on the host first";

/// What mounts are.
const MOUNTS: &str = "/proc/self/mounts";

/// Whether this mode lets every user of the machine do anything with the file.
pub const fn is_open_to_all(mode: u32) -> bool {
    mode & 0o007 != 0
}

/// The same, of a file.
pub fn is_open(path: &Path) -> bool {
    std::fs::metadata(path).is_ok_and(|metadata| is_open_to_all(metadata.permissions().mode()))
}

/// How to keep every user from it. What is mounted read-only cannot be changed where it is.
pub fn closing(path: &Path) -> String {
    let mounts = std::fs::read_to_string(MOUNTS).unwrap_or_default();
    let place = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    remedy(path, is_read_only(&mounts, &place))
}

fn remedy(path: &Path, read_only: bool) -> String {
    let mounted =
        "set `defaultMode: 0440` on the secret's volume in the pod, and `fsGroup` to the pod's group";
    if read_only {
        format!("it is mounted read-only: {mounted}")
    } else {
        format!("chmod 600 {} (a secret that Kubernetes mounts: {mounted})", path.display())
    }
}

/// By the innermost mount around the file.
fn is_read_only(mounts: &str, file: &Path) -> bool {
    let around = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        let (at, options) = (fields.next()?, fields.nth(1)?);
        file.starts_with(at).then(|| (at.len(), options.split(',').any(|option| option == "ro")))
    });
    // Of two at one place the later one is seen.
    around
        .enumerate()
        .max_by_key(|(line, (length, _))| (*length, *line))
        .is_some_and(|(_, (_, read_only))| read_only)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_for_a_mounted_secret_can_be_followed() {
        let mounts = "overlay / overlay ro,relatime 0 0\n/dev/a /data ext4 rw,relatime 0 0\ntmpfs /etc/mux tmpfs ro,relatime 0 0\n";
        for (file, read_only) in [("/etc/mux/seed", true), ("/data/seed", false), ("/seed", true)] {
            assert_eq!(is_read_only(mounts, Path::new(file)), read_only, "{file}");
        }
        assert!(!remedy(Path::new("seed"), true).contains("chmod"));
        assert!(remedy(Path::new("seed"), false).contains("chmod 600 seed"));
    }

    #[test]
    fn what_a_group_reads_is_not_open_to_all() {
        assert!([0o400, 0o440, 0o640, 0o600].iter().all(|mode| !is_open_to_all(*mode)));
        assert!([0o444, 0o604, 0o601].iter().all(|mode| is_open_to_all(*mode)));
    }
}
