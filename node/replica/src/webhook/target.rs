//! Parses webhook URLs.

use http::Uri;
use std::fmt;
use std::net::IpAddr;

/// The parsed URL of a webhook.
#[derive(Clone, PartialEq, Eq)]
pub struct Target {
    /// The normalized URL, as it is stored.
    url: String,
    /// Whether the scheme is `https`.
    pub is_encrypted: bool,
    /// The host name or IP address, without brackets.
    pub host: String,
    /// The TCP port.
    pub port: u16,
    /// The host and port as written in the URL.
    pub authority: String,
}

/// The error for an invalid webhook URL.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}: use a URL like https://shop.example/payments")]
pub struct WebhookUrlError(&'static str);

impl Target {
    /// Parses a URL that a user entered. The scheme defaults to `https://`.
    ///
    /// # Errors
    /// Fails if the URL is invalid. The error does not include the URL, which may contain a secret.
    pub fn parse(text: &str) -> Result<Self, WebhookUrlError> {
        let text = text.trim().trim_matches(['<', '>', '"', '\'']);
        if text.is_empty() {
            return Err(WebhookUrlError("the URL is empty"));
        }
        if !text.is_ascii() {
            return Err(WebhookUrlError(
                "the URL contains non-ASCII characters (write an international domain in Punycode, as in xn--caf-dma.example)",
            ));
        }
        if text.contains('#') {
            return Err(WebhookUrlError(
                "the URL must not have a # fragment, which is never sent to the server",
            ));
        }
        let (scheme, rest) = text.split_once("://").unwrap_or(("https", text));
        let is_encrypted = match scheme.to_ascii_lowercase().as_str() {
            "https" => true,
            "http" => false,
            _ => return Err(WebhookUrlError("the URL must start with https:// or http://")),
        };
        let uri: Uri = format!("{}://{rest}", if is_encrypted { "https" } else { "http" })
            .parse()
            .map_err(|_| WebhookUrlError("the URL is malformed"))?;
        let authority = uri.authority().ok_or(WebhookUrlError("the URL has no host"))?;
        if authority.as_str().contains('@') {
            return Err(WebhookUrlError(
                "the URL must not contain a user name or password (deliveries are signed instead)",
            ));
        }
        let host = authority.host().trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase();
        if host.is_empty() {
            return Err(WebhookUrlError("the URL has no host"));
        }
        // Parse the port here, because the `http` crate treats an invalid port as absent.
        let port = match authority.as_str().rsplit_once(':').filter(|(_, port)| !port.ends_with(']')) {
            None | Some((_, "")) if is_encrypted => 443,
            None | Some((_, "")) => 80,
            Some((_, port)) => match port.parse() {
                Ok(port) if port > 0 => port,
                _ => return Err(WebhookUrlError("the port must be a number from 1 to 65535")),
            },
        };
        Ok(Self { url: uri.to_string(), is_encrypted, host, port, authority: authority.to_string() })
    }

    /// Returns the target of a redirect, which is a whole URL or an absolute path.
    #[must_use]
    pub fn follow(&self, location: &str) -> Option<Self> {
        let scheme = if self.is_encrypted { "https" } else { "http" };
        let origin =
            if location.starts_with('/') { format!("{scheme}://{}", self.authority) } else { String::new() };
        Self::parse(&Some(origin + location).filter(|url| url.contains("://"))?).ok()
    }

    /// Returns the normalized URL, as it is stored.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns the host's IP address if the host is an IP literal, which needs no DNS lookup.
    #[must_use]
    pub fn address(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }
}

impl fmt::Debug for Target {
    /// Omits the path, which often contains a secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Target({}:{})", self.host, self.port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn urls_are_parsed_regardless_of_case_whitespace_and_a_missing_scheme() {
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
            assert_eq!(target.url().parse::<Uri>().unwrap().path_and_query().unwrap().as_str(), path);
            assert_eq!(
                Target::parse(target.url()).unwrap(),
                target,
                "the stored URL parses to the same target"
            );
        }
    }

    #[test]
    fn invalid_urls_are_refused_with_the_reason() {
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

    #[test]
    fn a_redirect_is_followed_only_to_a_whole_url_or_an_absolute_path() {
        let target = Target::parse("https://shop.example:8443/a/b").unwrap();
        let follow = |location| target.follow(location).map(|next| next.url().to_owned());
        assert_eq!(follow("/c?d").unwrap(), "https://shop.example:8443/c?d");
        assert_eq!(follow("https://other.example/c").unwrap(), "https://other.example/c");
        assert_eq!(follow("next/c"), None);
    }

    #[test]
    fn a_query_without_a_path_is_sent_to_the_root() {
        assert_eq!(Target::parse("https://shop.example?key=1").unwrap().url(), "https://shop.example/?key=1");
    }

    proptest! {
        #[test]
        fn parsing_arbitrary_text_as_a_url_never_panics(text in ".{0,60}") {
            if let Ok(target) = Target::parse(&text) {
                prop_assert!(!target.host.is_empty());
            }
        }
    }
}
