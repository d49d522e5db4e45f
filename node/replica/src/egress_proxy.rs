//! The value of `webhooks.proxy`.

use http::Uri;
use std::fmt;
use std::str::FromStr;

#[derive(Clone, PartialEq, Eq)]
pub struct EgressProxy {
    pub(crate) host: String,
    pub(crate) port: u16,
    /// `user:password`, or empty.
    pub(crate) credentials: Vec<u8>,
}

impl FromStr for EgressProxy {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let uri = text.trim().parse::<Uri>().map_err(|_| "this is not a URL")?;
        if uri.scheme_str().is_some_and(|scheme| scheme != "http") {
            return Err("only http:// proxies are supported, which still carry https:// webhooks encrypted");
        }
        let authority =
            uri.authority().filter(|_| matches!(uri.path(), "" | "/")).ok_or("a proxy's URL has no path")?;
        let port = authority.port_u16().ok_or("the port is missing")?;
        let credentials = authority.as_str().rsplit_once('@').map_or("", |(user, _)| user);
        let credentials = percent_encoding::percent_decode_str(credentials).collect();
        Ok(Self { host: authority.host().to_owned(), port, credentials })
    }
}

/// Omits the credentials.
impl fmt::Display for EgressProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let user = if self.credentials.is_empty() { "" } else { "(masked)@" };
        write!(f, "http://{user}{}:{}", self.host, self.port)
    }
}

impl fmt::Debug for EgressProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
