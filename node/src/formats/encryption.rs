//! Encrypts and decrypts backups in the format of `age` (age-encryption.org), with X25519 keys.

#![expect(deprecated, reason = "age prefers post-quantum keys, but existing X25519 keys must keep working")]

use age::stream::{StreamReader, StreamWriter};
use age::x25519::{Identity, Recipient};
use age::{DecryptError, Decryptor, Encryptor};
use anyhow::{Context as _, anyhow, bail};
use muxd_cli::formats::{EncryptedFile, Recipients};
use muxd_common::input::mask;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::path::Path;
use std::sync::OnceLock;
use zeroize::Zeroizing;

/// The start of an identity, which is a private key.
const IDENTITY_PREFIX: &str = "AGE-SECRET-KEY-";

/// A restore opens its backup more than once, but a pipe can be read only once.
static PIPED_IDENTITY: OnceLock<io::Result<Zeroizing<String>>> = OnceLock::new();

pub(super) struct PublicKeys(Vec<Recipient>);

impl PublicKeys {
    /// Parses the values of `--recipient`. An error does not quote the value, which may be a private key.
    pub(super) fn parse(texts: &[String]) -> anyhow::Result<Self> {
        let parse = |(text, number): (&String, u32)| {
            text.trim().to_ascii_lowercase().parse().map_err(|_| {
                anyhow!(
                    "--recipient: value {number} is not an X25519 recipient of age: pass the public key (age1…) that \
                     `age-keygen -y` prints"
                )
            })
        };
        texts.iter().zip(1..).map(parse).collect::<Result<_, _>>().map(Self)
    }
}

impl Recipients for PublicKeys {
    fn encrypt(&self, output: File) -> io::Result<Box<dyn EncryptedFile>> {
        let recipients = self.0.iter().map(|recipient| recipient as &dyn age::Recipient);
        let encryptor = Encryptor::with_recipients(recipients).map_err(io::Error::other)?;
        Ok(Box::new(AgeFile(encryptor.wrap_output(output)?)))
    }
}

struct AgeFile(StreamWriter<File>);

impl Write for AgeFile {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.0.write(data)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl EncryptedFile for AgeFile {
    fn finish(self: Box<Self>) -> io::Result<File> {
        self.0.finish()
    }
}

/// A file that is decrypted while it is read, with its name.
struct DecryptedFile(StreamReader<BufReader<File>>, String);

impl Read for DecryptedFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(|error| io::Error::other(cannot_decrypt(&self.1, &error)))
    }
}

fn cannot_decrypt(name: &dyn Display, why: &dyn Display) -> String {
    format!("cannot decrypt {name}: {why}; use another copy if it is damaged")
}

/// Returns a reader that decrypts `file` with a key from the identity file.
pub(super) fn decrypt(file: &Path, identity: Option<&Path>) -> anyhow::Result<Box<dyn Read>> {
    let name = file.display();
    let identity = identity.with_context(|| {
        format!("{name} is encrypted: pass --identity with the age identity file of one of its recipients")
    })?;
    let keys = read_identities(identity)?;
    let input = File::open(file).with_context(|| name.to_string())?;
    let plain = Decryptor::new_buffered(BufReader::new(input))
        .and_then(|decryptor| decryptor.decrypt(keys.iter().map(|key| key as &dyn age::Identity)));
    let plain = plain.map_err(|error| match error {
        DecryptError::NoMatchingKeys => anyhow!(
            "{name} is not encrypted to a key in {}: pass the identity file of one of its recipients",
            identity.display()
        ),
        error => anyhow!(cannot_decrypt(&name, &error)),
    })?;
    Ok(Box::new(DecryptedFile(plain, name.to_string())))
}

fn read_identities(path: &Path) -> anyhow::Result<Vec<Identity>> {
    if path.to_string_lossy().contains(IDENTITY_PREFIX) {
        bail!("--identity: pass the path of the identity file, not the key itself");
    }
    let wrong = |why: &dyn Display| anyhow!("--identity {}: {why}", mask::path(path));
    let read = || std::fs::read_to_string(path).map(Zeroizing::new);
    let text = if path.is_file() {
        read().map_err(|error| wrong(&error))?
    } else {
        PIPED_IDENTITY.get_or_init(read).as_ref().map_err(|error| wrong(error))?.clone()
    };
    let parse = |line: &str| Zeroizing::new(line.trim().to_ascii_uppercase()).parse().ok();
    let keys: Vec<Identity> = text.lines().filter_map(parse).collect();
    if keys.is_empty() {
        return Err(wrong(&format!(
            "no line is a valid {IDENTITY_PREFIX}1… key: pass the file that `age-keygen` wrote"
        )));
    }
    Ok(keys)
}
