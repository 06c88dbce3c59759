//! Compares network shares by their names. Pure.

use std::net::IpAddr;

use mgmt_host::system::paths::mount_table::MountTableEntry;

/// Types with several servers, or with servers that are shown in another form. Only the paths are compared.
const MANY_SERVERS: [&str; 3] = ["ceph", "lustre", "fuse.glusterfs"];

/// Whether the mount shows this share. `None`: that cannot be seen, as with tmpfs.
pub(super) fn is_same_share(wanted: &str, mounted: &MountTableEntry) -> Option<bool> {
    let ((wanted_server, wanted_path), (server, path)) = (parse_share(wanted)?, parse_share(&mounted.source)?);
    if wanted_path != path {
        return Some(false);
    }
    let any_server = MANY_SERVERS.contains(&mounted.fstype.as_str());
    Some(any_server || is_same_server(&wanted_server, &server, mounted.option_value("addr")))
}

/// The server and the path of `SERVER:/PATH` or `//SERVER/SHARE`.
fn parse_share(text: &str) -> Option<(String, String)> {
    let text = text.strip_prefix("sshfs#").unwrap_or(text);
    let windows = text.replace('\\', "/");
    if let Some(share) = windows.strip_prefix("//") {
        let (server, path) = share.split_once('/')?;
        // Shares of Windows have no upper and lower case.
        return Some((server.to_lowercase(), path.trim_matches('/').to_lowercase()));
    }
    // The colon after the brackets of an IPv6 address, or else the first one before a slash.
    let end = text.find("]:").map(|bracket| bracket + 1).or_else(|| text.find(":/")).or_else(|| text.find(':'))?;
    let (server, path) = (&text[..end], &text[end + 1..]);
    (!server.is_empty() && !server.contains('/')).then(|| (server.to_lowercase(), path.trim_matches('/').to_owned()))
}

/// Whether two names may mean one server: `nas` and `nas.example.com`, or a name and an address.
fn is_same_server(wanted: &str, actual: &str, address: Option<&str>) -> bool {
    let is_short_for = |short: &str, long: &str| long.strip_prefix(short).is_some_and(|rest| rest.starts_with('.'));
    if wanted == actual || address == Some(wanted) {
        return true;
    }
    let is_address = |server: &str| server.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    match (is_address(wanted), is_address(actual)) {
        (false, false) => is_short_for(wanted, actual) || is_short_for(actual, wanted),
        (true, true) => false,
        // Only a name service could tell.
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_compared() {
        let same = |wanted: &str, fstype: &str, source: &str| {
            let line = format!("1 0 0:9 / /x rw - {fstype} {source} rw,addr=10.0.0.1");
            is_same_share(wanted, &MountTableEntry::parse(line.as_bytes()).unwrap())
        };
        for (wanted, fstype, source) in [
            ("nas:/a", "nfs4", "nas:/a/"),
            ("nas:/", "nfs4", "NAS:/"),
            ("nas:/a", "nfs", "nas.example.com:/a"),
            ("10.0.0.1:/a", "nfs", "nas:/a"),
            ("[fe80::1]:/a", "nfs", "[fe80::1]:/a"),
            ("//win/Data", "cifs", "//WIN/data"),
            ("me@box:/a", "fuse.sshfs", "me@box:/a"),
            ("me@box:", "fuse.sshfs", "me@box:"),
            ("one,two:/vol", "fuse.glusterfs", "one:vol"),
            ("mon:/", "ceph", "10.0.0.1:6789:/"),
        ] {
            assert_eq!(same(wanted, fstype, source), Some(true), "{wanted} {source}");
        }
        for (wanted, fstype, source) in [
            ("nas:/a", "nfs4", "nas:/b"),
            ("nas:/a", "nfs4", "old:/a"),
            ("10.0.0.2:/a", "nfs4", "10.0.0.1:/a"),
            ("//win/data", "cifs", "//win/other"),
            ("one:/vol", "fuse.glusterfs", "one:/volume"),
        ] {
            assert_eq!(same(wanted, fstype, source), Some(false), "{wanted} {source}");
        }
        assert_eq!(same("tmpfs", "tmpfs", "none"), None);
        assert_eq!(same("bucket", "fuse.s3fs", "s3fs"), None);
    }
}
