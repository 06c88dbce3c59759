//! The URL of a download: http or https, with the secret parts kept apart from what may be shown.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use mgmt_host::system::checksum::{Checksum, ChecksumHasher};
use percent_encoding::percent_decode_str;
use ureq::http::Uri;

/// The limit for a URL. A longer one is a mistake.
const URL_BYTES_MAX: usize = 8 * 1024;

/// A parsed URL.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct DownloadUrl {
    /// The URL without user name and password.
    pub(super) uri: Uri,
    /// The user name and the password in the URL, decoded.
    pub(super) credentials: Option<[Vec<u8>; 2]>,
}

impl DownloadUrl {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        if text.len() > URL_BYTES_MAX {
            return Err(format!("has {} bytes; the limit is {URL_BYTES_MAX}", text.len()));
        }
        let Some((scheme, rest)) = text.split_once("://") else {
            return Err("is not a valid URL: it has to start with https:// or http://".to_owned());
        };
        match scheme.to_ascii_lowercase().as_str() {
            "http" | "https" => {}
            "file" => return Err("is a file on this machine: use a file resource with source".to_owned()),
            _ => return Err("has to be http or https; use an exec resource for other protocols".to_owned()),
        }
        let rest = rest.split('#').next().unwrap_or_default();
        let authority = &rest[..rest.find(['/', '?']).unwrap_or(rest.len())];
        let (credentials, without_credentials) = match authority.rsplit_once('@') {
            Some((credentials, host)) => (Some(credentials), format!("{host}{}", &rest[authority.len()..])),
            None => (None, rest.to_owned()),
        };
        let uri: Uri = format!("{}://{without_credentials}", scheme.to_ascii_lowercase())
            .parse()
            // The message must not quote the text, which may contain a password.
            .map_err(|error| format!("is not a valid URL: {error}"))?;
        if uri.host().is_none_or(str::is_empty) {
            return Err("has no host name".to_owned());
        }
        let credentials = credentials.map(|credentials| {
            let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
            [user, password].map(|text| percent_decode_str(text).collect())
        });
        Ok(Self { uri, credentials })
    }

    /// The value of the Authorization header.
    pub(super) fn authorization(&self) -> Option<String> {
        Some(format!("Basic {}", STANDARD.encode(self.credentials.as_ref()?.join(&b':'))))
    }

    pub(super) fn is_secure(&self) -> bool {
        self.uri.scheme_str() == Some("https")
    }

    /// Scheme, host and port, such as `http://example.com:8080`.
    fn origin(&self) -> String {
        let authority = self.uri.authority().map_or("", |authority| authority.as_str());
        let host = authority.rsplit('@').next().unwrap_or_default();
        format!("{}://{host}", self.uri.scheme_str().unwrap_or_default())
    }

    /// Identifies a URL in saved records without revealing it.
    pub(super) fn checksum(&self) -> Checksum {
        let mut hasher = ChecksumHasher::default();
        hasher.update(self.uri.to_string().as_bytes());
        hasher.finish()
    }
}

/// Shows the URL without its secret parts.
impl fmt::Display for DownloadUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.origin(), self.uri.path())?;
        if self.uri.query().is_some() { f.write_str("?…") } else { Ok(()) }
    }
}

impl fmt::Debug for DownloadUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Url({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_shown_without_its_secrets() {
        let url = DownloadUrl::parse("HTTPS://user:p%40ss@Host.example:8443/a/b?token=secret#part").unwrap();
        assert_eq!(url.to_string(), "https://Host.example:8443/a/b?…");
        assert_eq!(format!("{url:?}"), "Url(https://Host.example:8443/a/b?…)");
        assert_eq!(url.uri.to_string(), "https://Host.example:8443/a/b?token=secret");
        // printf %s 'user:p@ss' | base64
        assert_eq!(url.authorization().as_deref(), Some("Basic dXNlcjpwQHNz"));
        assert_eq!(DownloadUrl::parse("http://me@h/").unwrap().authorization().as_deref(), Some("Basic bWU6"));
        let credentials = DownloadUrl::parse("http://a%2Fb%zz%:c:d@h/").unwrap().credentials;
        assert_eq!(credentials, Some([b"a/b%zz%".to_vec(), b"c:d".to_vec()]));
        assert_eq!(DownloadUrl::parse("http://h/a@b").unwrap().authorization(), None);
    }

    #[test]
    fn invalid_urls_are_refused_with_a_hint() {
        for (text, message) in [
            ("example.com/x", "start with https://"),
            ("file:///srv/x", "use a file resource"),
            ("ftp://h/x", "use an exec resource"),
            ("http://", "not a valid URL"),
            ("http:///x", "not a valid URL"),
            ("https://user:geheim@/x", "not a valid URL"),
            ("https://h/a b", "not a valid URL"),
        ] {
            let why = DownloadUrl::parse(text).unwrap_err();
            assert!(why.contains(message) && !why.contains("geheim"), "{text}: {why}");
        }
        assert!(
            DownloadUrl::parse(&format!("http://h/{}", "x".repeat(URL_BYTES_MAX)))
                .unwrap_err()
                .contains("the limit is")
        );
    }
}
