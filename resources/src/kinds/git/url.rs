//! The address of a repository, with its credentials kept apart from the part that may be shown and stored.

use std::fmt;
use std::path::Path;

use mgmt_host::system::paths::normalize_path;
use percent_encoding::percent_decode_str;

/// The schemes of servers, with their default ports.
const SCHEMES: [(&str, &str); 4] = [("https", ":443"), ("http", ":80"), ("ssh", ":22"), ("git", ":9418")];

#[derive(Clone, PartialEq, Eq)]
pub(super) struct GitUrl {
    /// Without credentials.
    pub(super) text: String,
    pub(super) login: Option<HttpLogin>,
    /// Host and path, in one form for all spellings.
    location: String,
}

#[derive(Clone, PartialEq, Eq)]
pub(super) struct HttpLogin {
    /// Scheme, host and port of the only server that gets it.
    pub(super) server: String,
    pub(super) user: String,
    pub(super) password: String,
}

impl GitUrl {
    /// An error never quotes the text, which may contain a password.
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        const FORMS: &str = "has to be an https, http, ssh, git or file URL, USER@HOST:PATH, or an absolute path";
        let plain = |host, path| Self { text: text.to_owned(), login: None, location: location(host, path) };
        if text.starts_with('-') || text.contains(char::is_control) {
            return Err(FORMS);
        } else if let Some(path) = local_path(text) {
            return Ok(plain("", path));
        }
        let Some((scheme, rest)) = text.split_once("://") else {
            let parts = text.split_once(':').filter(|(host, path)| !host.contains('/') && !path.starts_with(':'));
            // In USER:PASSWORD@HOST/PATH, git would take the password for a part of the path, which messages show.
            let parts = parts.filter(|(host, path)| host.contains('@') || !path.contains('@'));
            return parts.map(|(host, path)| plain(host.rsplit('@').next().unwrap_or(host), path)).ok_or(FORMS);
        };
        let (_, default_port) = SCHEMES.iter().find(|(known, _)| *known == scheme).ok_or(FORMS)?;
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (credentials, host) = authority.rsplit_once('@').unwrap_or(("", authority));
        let port = host.rsplit_once(':').map(|(_, port)| port).filter(|port| !port.ends_with(']'));
        if host.is_empty() || port.is_some_and(|port| port.parse::<u16>().is_err()) {
            return Err("has no valid host and port; in a password, write / as %2F");
        }
        let url = plain(host.strip_suffix(default_port).unwrap_or(host), path);
        if credentials.is_empty() || !scheme.starts_with("http") {
            return if credentials.contains(':') {
                Err("cannot have a password for ssh: use ssh_key")
            } else {
                Ok(url)
            };
        }
        let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        let decode = |text| {
            String::from_utf8(percent_decode_str(text).collect()).ok().filter(|it| !it.contains(char::is_control))
        };
        let (user, password) = decode(user).zip(decode(password)).ok_or("has credentials that are not plain text")?;
        let server = format!("{scheme}://{host}");
        Ok(Self { text: format!("{server}/{path}"), login: Some(HttpLogin { server, user, password }), ..url })
    }

    /// Whether both name one repository, whatever the protocol, the user and the ending.
    pub(super) fn is_same_repository(&self, other: &Self) -> bool {
        self.location == other.location
    }

    /// The path of a repository on this host.
    pub(super) fn path(&self) -> Option<&Path> {
        local_path(&self.text).map(Path::new)
    }
}

fn local_path(text: &str) -> Option<&str> {
    Some(text.strip_prefix("file://").unwrap_or(text)).filter(|path| path.starts_with('/'))
}

fn location(host: &str, path: &str) -> String {
    let path = normalize_path(&Path::new("/").join(path)).display().to_string();
    host.to_ascii_lowercase() + path.trim_end_matches(".git").trim_end_matches('/')
}

impl fmt::Display for GitUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl fmt::Debug for GitUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Url({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_one_repository_are_recognised() {
        let is_same = |one, other| GitUrl::parse(one).unwrap().is_same_repository(&GitUrl::parse(other).unwrap());
        for other in ["git@h.test:a/b.git", "ssh://git@H.test:22/a/b", "http://me:pw@h.test/a/b.git/"] {
            assert!(is_same("https://h.test/a/b", other), "{other}");
        }
        for other in ["https://h.test:8443/a/b", "https://h.test/fork/b", "/h.test/a/b"] {
            assert!(!is_same("https://h.test/a/b", other), "{other}");
        }
        assert!(is_same("/srv/a", "file:///srv/./a/.git"));
    }

    #[test]
    fn credentials_are_split_off_or_refused() {
        let url = GitUrl::parse("https://me:p%40ss@h.test/a").unwrap();
        assert_eq!((&*url.text, &*url.login.unwrap().password), ("https://h.test/a", "p@ss"));
        for wrong in
            ["https://me:pa/ss@h.test/a", "ssh://me:pw@h.test/a", "https://a:%0a@h.test", "ext::x", "-x:y", "a/b"]
        {
            assert!(GitUrl::parse(wrong).is_err(), "{wrong}");
        }
    }
}
