//! Encrypts and decrypts backups in the format of `age` (age-encryption.org), with X25519 keys.

use age::stream::StreamWriter;
use age::x25519::{Identity, Recipient};
use age::{DecryptError, Decryptor, Encryptor};
use muxd_common::input::mask;
use rustix::fs::{MemfdFlags, memfd_create};
use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// The first bytes of an encrypted file.
const MAGIC: &[u8] = b"age-encryption.org/";

/// The start of an identity, which is a private key.
const IDENTITY_PREFIX: &str = "AGE-SECRET-KEY-";

/// The public keys to which a backup is encrypted.
pub(crate) struct Recipients(Vec<Recipient>);

impl Recipients {
    /// Parses the values of `--recipient`. An error does not quote the value, which may be a private key.
    pub(crate) fn parse(texts: &[String]) -> Result<Option<Self>, String> {
        let parse = |(text, number): (&String, u32)| {
            text.trim().parse().map_err(|_| {
                format!(
                    "--recipient: value {number} is not an X25519 recipient of age: pass the public key (age1…) that \
                     `age-keygen -y` prints"
                )
            })
        };
        let recipients = texts.iter().zip(1..).map(parse).collect::<Result<Vec<_>, _>>()?;
        Ok((!recipients.is_empty()).then_some(Self(recipients)))
    }

    /// Returns a writer that encrypts into `output`. The file is complete only after [`StreamWriter::finish`].
    pub(crate) fn encrypt<W: Write>(&self, output: W) -> io::Result<StreamWriter<W>> {
        let recipients = self.0.iter().map(|recipient| recipient as &dyn age::Recipient);
        Encryptor::with_recipients(recipients).map_err(io::Error::other)?.wrap_output(output)
    }
}

/// Returns whether the file is encrypted. The code that reads an unreadable file reports the error.
pub(crate) fn is_encrypted(file: &Path) -> bool {
    let mut start = [0; MAGIC.len()];
    file.is_file()
        && File::open(file).and_then(|mut file| file.read_exact(&mut start)).is_ok()
        && start == MAGIC
}

/// Decrypts `file` into `output` with a key from the identity file.
pub(crate) fn decrypt(file: &Path, identity: Option<&Path>, output: &mut impl Write) -> Result<(), String> {
    let name = file.display();
    let identity = identity.ok_or_else(|| {
        format!("{name} is encrypted: pass --identity with the age identity file of one of its recipients")
    })?;
    let keys = read_identities(identity)?;
    let input = File::open(file).map_err(|error| format!("{name}: {error}"))?;
    let plain = Decryptor::new_buffered(BufReader::new(input))
        .and_then(|decryptor| decryptor.decrypt(keys.iter().map(|key| key as &dyn age::Identity)));
    let failed = |why: &dyn std::fmt::Display| {
        format!("cannot decrypt {name}: {why}; use another copy if it is damaged")
    };
    let mut plain = plain.map_err(|error| match error {
        DecryptError::NoMatchingKeys => format!(
            "{name} is not encrypted to a key in {}: pass the identity file of one of its recipients",
            identity.display()
        ),
        error => failed(&error),
    })?;
    io::copy(&mut plain, output).map(drop).map_err(|error| failed(&error))
}

/// Decrypts `file` into an anonymous file in memory, for code that reads a backup more than once.
pub(crate) fn decrypt_into_memory(file: &Path, identity: Option<&Path>) -> Result<File, String> {
    let memory = memfd_create("backup", MemfdFlags::CLOEXEC);
    let mut memory = File::from(memory.map_err(|error| format!("cannot create a file in memory: {error}"))?);
    decrypt(file, identity, &mut memory)?;
    Ok(memory)
}

/// Returns a path that opens this process's pipe or anonymous file again.
pub(crate) fn path_of(file: &impl AsRawFd) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

fn read_identities(path: &Path) -> Result<Vec<Identity>, String> {
    if path.to_string_lossy().contains(IDENTITY_PREFIX) {
        return Err("--identity: pass the path of the identity file, not the key itself".into());
    }
    let wrong = |why: &dyn std::fmt::Display| format!("--identity {}: {why}", mask::path(path));
    let text = Zeroizing::new(std::fs::read_to_string(path).map_err(|error| wrong(&error))?);
    let keys: Vec<Identity> = text.lines().filter_map(|line| line.trim().parse().ok()).collect();
    if keys.is_empty() {
        return Err(wrong(&format!(
            "no line is a valid {IDENTITY_PREFIX}1… key: pass the file that `age-keygen` wrote"
        )));
    }
    Ok(keys)
}
