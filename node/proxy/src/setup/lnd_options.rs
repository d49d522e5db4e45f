//! Reads the options of LND that `muxd setup` needs: from flags, `lnd.conf` or litd's `lit.conf`.

use super::files::{absolute, at, read_or_empty};
use anyhow::Context as _;
use std::path::{Component, Path, PathBuf};

/// Each option's name, and the name of its field in LND's source, which a file may use instead.
const OPTIONS: [(&str, &str); 17] = [
    ("configfile", "ConfigFile"),
    ("lnddir", "LndDir"),
    ("datadir", "DataDir"),
    ("tlscertpath", "TLSCertPath"),
    ("tlskeypath", "TLSKeyPath"),
    ("adminmacaroonpath", "AdminMacPath"),
    ("rpclisten", "RawRPCListeners"),
    ("restlisten", "RawRESTListeners"),
    ("listen", "RawListeners"),
    ("no-macaroons", "NoMacaroons"),
    ("tlsencryptkey", "TLSEncryptKey"),
    ("bitcoin.mainnet", "MainNet"),
    ("bitcoin.testnet", "TestNet3"),
    ("bitcoin.testnet4", "TestNet4"),
    ("bitcoin.signet", "SigNet"),
    ("bitcoin.regtest", "RegTest"),
    ("bitcoin.simnet", "SimNet"),
];

/// An option's name in [`OPTIONS`], and its value.
type Setting = (&'static str, String);

#[derive(Default)]
pub(super) struct Options {
    settings: Vec<Setting>,
    /// One sentence for each option that was given but is not used.
    pub(super) notes: Vec<String>,
}

impl Options {
    pub(super) fn of_flags(flags: &[(String, String)]) -> Self {
        let mut options = Self::default();
        for (key, value) in flags {
            match of_litd(key, value).or_else(|| of_lnd(key, value)) {
                Some(setting) => options.settings.push(setting),
                None => {
                    let names = OPTIONS.map(|(name, _)| name).join(", ");
                    options.note(format!(
                        "--lnd-option {key} is ignored, because this command uses only {names}"
                    ));
                }
            }
        }
        options
    }

    /// Adds the options of a file that no flag has set.
    pub(super) fn add_file(&mut self, path: &Path) -> anyhow::Result<()> {
        let file = read_or_empty(path)?;
        let (text, _) = encoding_rs::UTF_8.decode_with_bom_removal(&file);
        let entries = entries(&text);
        let has_prefix = |prefix: &str| entries.iter().any(|(key, _)| key.starts_with(prefix));
        let mode = entries.iter().rfind(|(key, _)| *key == "lnd-mode").map(|(_, mode)| unquote(mode));
        let is_of_litd = mode.as_deref().map_or_else(|| has_prefix("lnd."), |mode| mode == "integrated");
        if !is_of_litd && (mode.is_some() || has_prefix("remote.lnd.")) {
            return Err(at(
                path,
                "litd in remote mode does not configure LND: pass LND's own file as configfile",
            ));
        }
        let flags = self.settings.len();
        for (key, value) in entries {
            // Without the prefix, an option of litd such as tlscertpath is about litd itself.
            let setting = if is_of_litd { of_litd(key, value) } else { of_lnd(key, value) };
            if let Some(setting) = setting
                && !self.settings[..flags].iter().any(|(name, _)| *name == setting.0)
            {
                self.settings.push(setting);
            }
        }
        Ok(())
    }

    pub(super) fn note(&mut self, note: String) {
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }

    pub(super) fn values(&self, key: &str) -> Vec<&str> {
        self.settings.iter().filter(|(name, _)| *name == key).map(|(_, value)| value.as_str()).collect()
    }

    pub(super) fn is_on(&self, key: &str) -> bool {
        self.values(key).pop().is_some_and(|value| matches!(&*value.to_lowercase(), "" | "1" | "t" | "true"))
    }

    /// Returns the networks that are turned on, by the names of their directories.
    pub(super) fn networks(&self) -> Vec<&'static str> {
        let on = OPTIONS.into_iter().filter(|(name, _)| self.is_on(name));
        on.filter_map(|(name, _)| name.strip_prefix("bitcoin.")).collect()
    }

    pub(super) fn path(&mut self, key: &str) -> anyhow::Result<Option<PathBuf>> {
        let Some(value) = self.values(key).pop().filter(|value| !value.is_empty()) else { return Ok(None) };
        let path =
            expand(value, |name| std::env::var(name).ok()).with_context(|| format!("cannot expand {key}"))?;
        let resolved = absolute(&path);
        if path.is_relative() && !resolved.exists() {
            self.note(format!("{key} is a relative path: run this command in LND's working directory"));
        }
        Ok(Some(resolved))
    }

    /// Like [`Self::path`], but only notes an unusable path. An LND in a container sees its files at other paths.
    pub(super) fn existing_path(&mut self, key: &str) -> Option<PathBuf> {
        let why = match self.path(key) {
            Ok(Some(path)) if !path.exists() => format!("cannot find {}", path.display()),
            Ok(path) => return path,
            Err(why) => why.root_cause().to_string(),
        };
        self.note(format!("{key} is ignored ({why})"));
        None
    }
}

/// Returns the keys and values of an INI file. A comment's key starts with ';' or '#', so it matches no option.
fn entries(text: &str) -> Vec<(&str, &str)> {
    let (mut entries, mut has_our_fields) = (Vec::new(), true);
    for line in text.lines().map(str::trim) {
        if line.starts_with('[') {
            // Other sections have fields of the same names.
            let section = line.trim_matches(['[', ']']).trim().to_lowercase();
            has_our_fields = matches!(section.as_str(), "application options" | "bitcoin");
        } else if let Some((key, value)) = line.split_once('=') {
            let by_field = OPTIONS.into_iter().find(|(_, field)| has_our_fields && *field == key.trim());
            entries.push((by_field.map_or_else(|| key.trim(), |(name, _)| name), value.trim()));
        }
    }
    entries
}

fn of_lnd(key: &str, value: &str) -> Option<Setting> {
    OPTIONS.into_iter().find(|(name, _)| *name == key).map(|(name, _)| (name, unquote(value)))
}

fn of_litd(key: &str, value: &str) -> Option<Setting> {
    if key == "network" {
        return of_lnd(&format!("bitcoin.{}", unquote(value)), "true");
    }
    of_lnd(key.strip_prefix("lnd.")?, value)
}

fn unquote(value: &str) -> String {
    match value.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        Some(inner) => inner.replace("\\\"", "\"").replace("\\\\", "\\"),
        None => value.to_owned(),
    }
}

/// Does what LND's `CleanAndExpandPath` does, but refuses a missing variable, which LND's environment may have.
fn expand(value: &str, variable: fn(&str) -> Option<String>) -> anyhow::Result<PathBuf> {
    let get = |name: &str| {
        let home = || std::env::home_dir().filter(|_| name == "HOME").map(|home| home.display().to_string());
        variable(name).or_else(home).with_context(|| format!("${name} is not set: give it LND's value"))
    };
    let (mut text, mut rest) = match value.strip_prefix('~') {
        Some(rest) => (get("HOME")?, rest),
        None => (String::new(), value),
    };
    while let Some((before, after)) = rest.split_once('$') {
        let end = after.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(after.len());
        let braced = after.strip_prefix('{').and_then(|inner| inner.split_once('}'));
        let (name, after) = braced.unwrap_or_else(|| after.split_at(end));
        text.push_str(before);
        text.push_str(&if name.is_empty() { "$".to_owned() } else { get(name)? });
        rest = after;
    }
    text.push_str(rest);
    // LND removes "dir/.." without following a symbolic link at "dir".
    let mut path = PathBuf::new();
    for part in Path::new(&text).components() {
        if part == Component::ParentDir && path.file_name().is_some() {
            path.pop();
        } else {
            path.push(part);
        }
    }
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_expanded_and_cleaned_as_lnd_does_it() {
        let variable: fn(&str) -> Option<String> = |name| (name != "UNSET").then(|| format!("/{name}"));
        for (value, expected) in [
            ("~/a", "/HOME/a"),
            ("~a", "/HOMEa"),
            ("$LND_1/a${B}c", "/LND_1/a/Bc"),
            ("/a/~/b$/../c", "/a/~/c"),
            ("../a$", "../a$"),
        ] {
            assert_eq!(expand(value, variable).unwrap(), Path::new(expected));
        }
        assert!(expand("$UNSET/a", variable).unwrap_err().to_string().contains("$UNSET is not set"));
    }

    #[test]
    fn a_file_is_read_by_the_rules_of_lnds_ini_parser() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "\u{feff}listen=1\r\n# listen=2\nListen=3\n[ application OPTIONS ]\n RawListeners = \"4\"\n\
                    datadir=\"a\\\\b\"\nrpclisten=5\n[Bitcoin]\nTestNet3=\nbitcoin.mainnet=1\nbitcoin.mainnet=F\n\
                    [remotesigner]\nTLSCertPath=signer.cert";
        std::fs::write(file.path(), text).unwrap();
        let mut options = Options::of_flags(&[("rpclisten".to_owned(), "6".to_owned())]);
        options.add_file(file.path()).unwrap();
        assert_eq!(options.values("listen"), ["1", "4"]);
        assert_eq!(options.values("datadir"), ["a\\b"]);
        assert_eq!(options.values("rpclisten"), ["6"]);
        assert_eq!(options.networks(), ["testnet"]);
        assert!(options.values("tlscertpath").is_empty());
    }
}
