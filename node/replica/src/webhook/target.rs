//! URLs of webhooks.

use http::Uri;
use std::fmt;
use std::net::IpAddr;

/// Where a webhook goes.
#[derive(Clone, PartialEq, Eq)]
pub struct Target {
    /// As it is registered.
    url: String,
    /// `https`.
    pub is_encrypted: bool,
    /// A name or an address, without brackets.
    pub host: String,
    /// The port.
    pub port: u16,
    /// Host and port as they are in the URL.
    pub authority: String,
    /// Path and query.
    pub path: String,
}

/// A text is no URL that a webhook can have.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}: write as in https://shop.example/payments")]
pub struct NoTarget(&'static str);

impl Target {
    /// Reads a URL as people type it: without `https://` it gets that.
    ///
    /// # Errors
    /// What is wrong with it. The URL is not repeated, for there may be a secret in it.
    pub fn parse(text: &str) -> Result<Self, NoTarget> {
        let text = text.trim().trim_matches(['<', '>', '"', '\'']);
        if text.is_empty() {
            return Err(NoTarget("the URL is empty"));
        }
        if !text.is_ascii() {
            return Err(NoTarget(
                "the URL has letters that URLs do not have (an international name is written as in xn--caf-dma.example)",
            ));
        }
        if text.contains('#') {
            return Err(NoTarget("the part after # is never sent to a server: leave it out"));
        }
        let (scheme, rest) = text.split_once("://").unwrap_or(("https", text));
        let is_encrypted = match scheme.to_ascii_lowercase().as_str() {
            "https" => true,
            "http" => false,
            _ => return Err(NoTarget("a webhook goes to https:// or http://")),
        };
        let uri: Uri = format!("{}://{rest}", if is_encrypted { "https" } else { "http" })
            .parse()
            .map_err(|_| NoTarget("this is no URL"))?;
        let authority = uri.authority().ok_or(NoTarget("the URL names no host"))?;
        if authority.as_str().contains('@') {
            return Err(NoTarget(
                "a name and password before the host are not sent: deliveries are signed instead",
            ));
        }
        let host = authority.host().trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase();
        if host.is_empty() {
            return Err(NoTarget("the URL names no host"));
        }
        // http's own reader takes a port that is none for nothing.
        let port = match authority.as_str().rsplit_once(':').filter(|(_, port)| !port.ends_with(']')) {
            None | Some((_, "")) if is_encrypted => 443,
            None | Some((_, "")) => 80,
            Some((_, port)) => match port.parse() {
                Ok(port) if port > 0 => port,
                _ => return Err(NoTarget("there is no such port")),
            },
        };
        let path = uri.path_and_query().map_or("/", |path| path.as_str()).to_owned();
        Ok(Self { url: uri.to_string(), is_encrypted, host, port, authority: authority.to_string(), path })
    }

    /// The URL as it is registered.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// The host, if it is an address and needs no resolver.
    #[must_use]
    pub fn address(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }
}

impl fmt::Debug for Target {
    /// Without the path: many receivers have a secret in it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Target({}:{})", self.host, self.port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn urls_are_read_as_people_type_them() {
        for (text, host, port, is_encrypted, path) in [
            ("https://shop.example/payments?from=mux", "shop.example", 443, true, "/payments?from=mux"),
            (" shop.example/payments ", "shop.example", 443, true, "/payments"),
            ("HTTPS://Shop.Example", "shop.example", 443, true, "/"),
            ("http://10.0.0.5:3000", "10.0.0.5", 3000, false, "/"),
            ("https://[fd00::1]:8443/x", "fd00::1", 8443, true, "/x"),
            ("shop.example:8443", "shop.example", 8443, true, "/"),
        ] {
            let target = Target::parse(text).unwrap();
            assert_eq!(
                (target.host.as_str(), target.port, target.is_encrypted),
                (host, port, is_encrypted),
                "{text}"
            );
            assert_eq!(target.path, path);
            assert_eq!(Target::parse(target.url()).unwrap(), target, "what is stored is read back");
        }
    }

    #[test]
    fn what_cannot_be_meant_is_refused_with_the_reason() {
        for (text, why) in [
            ("", "empty"),
            ("ftp://shop.example", "https://"),
            ("https://", "URL"),
            ("https://user:secret@shop.example", "signed"),
            ("https://shop.example/#x", "#"),
            ("https://caf\u{e9}.example", "xn--"),
            ("https://shop.example:0", "port"),
            ("https://shop.example:99999", ""),
            ("https://shop example", "URL"),
        ] {
            let error = Target::parse(text).unwrap_err().to_string();
            assert!(error.contains(why) && !error.contains("secret"), "{text}: {error}");
        }
    }

    proptest! {
        #[test]
        fn nothing_makes_it_panic(text in ".{0,60}") {
            if let Ok(target) = Target::parse(&text) {
                prop_assert!(!target.host.is_empty() && target.path.starts_with('/'));
            }
        }
    }
}
