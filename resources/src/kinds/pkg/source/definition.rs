//! A source as the graph describes it, and the files that describe it to apt or dnf.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use mgmt_engine::resource::Fault;
use mgmt_host::system::files::{if_present, paths_in};
use mgmt_host::system::packages::model::Provider;

pub(super) const HEADER: &str = "# Written by mgmt, which undoes changes to this file.\n";
pub(super) const PINS_DIRECTORY: &str = "/etc/apt/preferences.d";
/// Of two pins for a version, apt takes the first. So this name lets those of the host win.
pub(super) const PIN_PREFIX: &str = "zzzz-mgmt-";
/// Hosts may still have pins of mgmt 0.1.0 under this name. A repair moves them.
pub(super) const EARLY_PIN_PREFIX: &str = "00-mgmt-";

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Pin {
    pub(super) packages: String,
    /// `None`: the versions of this source.
    pub(super) selector: Option<String>,
    pub(super) priority: String,
}

impl Pin {
    pub(super) fn text(&self, selectors: impl IntoIterator<Item = impl std::fmt::Display>) -> String {
        let Self { packages, priority, .. } = self;
        let record = |selector| format!("Package: {packages}\nPin: {selector}\nPin-Priority: {priority}\n");
        HEADER.to_owned() + &selectors.into_iter().map(record).collect::<Vec<_>>().join("\n")
    }
}

/// How the contents of a source are verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verification {
    OwnKey,
    KeysOfHost,
    None,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct SourceDefinition {
    pub(super) name: String,
    pub(super) provider: Provider,
    pub(super) is_absent: bool,
    /// It may be empty for an absent source.
    pub(super) url: String,
    pub(super) types: Vec<String>,
    pub(super) suites: Vec<String>,
    pub(super) components: Vec<String>,
    pub(super) architectures: Vec<String>,
    pub(super) options: BTreeMap<String, String>,
    pub(super) verification: Verification,
    /// By suite, the `Signed-By` of another entry, which it has to repeat: apt has one key for a suite.
    pub(super) shared_keys: BTreeMap<String, String>,
    pub(super) pin: Option<Pin>,
}

/// An address without scheme, user, default port and needless slashes, and with its host in lower case.
pub(super) fn place_of(url: &str) -> String {
    let rest = url.split_once(':').map_or(url, |(_, rest)| rest);
    let (host, path) = rest.strip_prefix("//").map_or(("", rest), |rest| rest.split_once('/').unwrap_or((rest, "")));
    let host = host.rsplit('@').next().unwrap_or(host);
    let host = host.strip_suffix(":80").or_else(|| host.strip_suffix(":443")).unwrap_or(host).to_ascii_lowercase();
    path.split('/').filter(|part| !matches!(*part, "" | ".")).fold(host, |place, part| place + "/" + part)
}

/// The server of an address, as `Pin: origin` names it.
pub(super) fn server_of(url: &str) -> String {
    let place = place_of(url);
    let server = match place.strip_prefix('[') {
        Some(address) => address.split(']').next(),
        None => place.split(['/', ':']).next(),
    };
    server.unwrap_or_default().to_owned()
}

/// The pin of a source, and its place in earlier releases.
pub(super) fn pin_paths_of(name: &str) -> [PathBuf; 2] {
    [PIN_PREFIX, EARLY_PIN_PREFIX].map(|prefix| format!("{PINS_DIRECTORY}/{prefix}{name}.pref").into())
}

/// The name of the resource that has written this file of apt.
pub(super) fn writer_of(path: &Path) -> Option<&str> {
    path.file_name()?.to_str()?.strip_circumfix("mgmt-", ".sources")
}

pub(super) fn read(path: &Path) -> Result<Option<Vec<u8>>, Fault> {
    if_present(std::fs::read(path)).map_err(|error| Fault::path("read", path, error))
}

impl SourceDefinition {
    pub(super) fn is_dnf(&self) -> bool {
        self.provider == Provider::Dnf
    }

    /// Fails for what depends on the host, which need not be the machine that has validated the graph.
    pub(super) fn check_usable(&self) -> Result<(), Fault> {
        self.provider.require_native()?;
        if !self.is_dnf() && !self.is_absent && self.suites.is_empty() {
            return Err(Fault::new("/etc/os-release has no code name for this release: give `suites`"));
        }
        Ok(())
    }

    /// The main file and the directory in which the tool finds sources.
    pub(super) fn source_places(&self) -> [&'static str; 2] {
        if self.is_dnf() {
            ["/etc/dnf/dnf.conf", "/etc/yum.repos.d"]
        } else {
            ["/etc/apt/sources.list", "/etc/apt/sources.list.d"]
        }
    }

    /// The prefix keeps it from replacing a file that has other sources too.
    pub(super) fn file_name(&self) -> String {
        format!("mgmt-{}.{}", self.name, if self.is_dnf() { "repo" } else { "sources" })
    }

    pub(super) fn path(&self) -> PathBuf {
        Path::new(self.source_places()[1]).join(self.file_name())
    }

    pub(super) fn key_path(&self) -> PathBuf {
        let (directory, ending) =
            if self.is_dnf() { ("/etc/pki/rpm-gpg", "asc") } else { ("/etc/apt/keyrings", "gpg") };
        format!("{directory}/mgmt-{}.{ending}", self.name).into()
    }

    pub(super) fn pin_paths(&self) -> Vec<PathBuf> {
        if self.is_dnf() { Vec::new() } else { pin_paths_of(&self.name).into() }
    }

    /// The other files from which the tool reads sources.
    pub(super) fn other_files(&self) -> Result<Vec<PathBuf>, Fault> {
        let [main, directory] = self.source_places().map(Path::new);
        let endings: &[&str] = if self.is_dnf() { &[".repo"] } else { &[".list", ".sources"] };
        let mut paths = paths_in(directory).map_err(|error| Fault::path("read", directory, error))?;
        paths.retain(|path| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            endings.iter().any(|ending| name.ends_with(ending))
                && !name.starts_with('.')
                && name != self.file_name()
                && path.is_file()
        });
        paths.push(main.to_owned());
        paths.sort();
        Ok(paths)
    }

    /// The field that tells apt how to verify a suite.
    pub(super) fn apt_verification(&self, suite: &str, key: &Path) -> Option<(&'static str, String)> {
        if let Some(shared) = self.shared_keys.get(suite) {
            return Some(("Signed-By", shared.clone()));
        }
        match self.verification {
            Verification::OwnKey => Some(("Signed-By", key.display().to_string())),
            Verification::KeysOfHost => None,
            Verification::None => Some(("Trusted", "yes".to_owned())),
        }
    }

    /// The text of its file, with the key at this path. `None` if it is absent.
    pub(super) fn text(&self, key: &Path) -> Option<String> {
        let groups = self.suites.chunk_by(|one, next| self.shared_keys.get(one) == self.shared_keys.get(next));
        let entries = if self.is_dnf() {
            vec![self.entry(&[], key)]
        } else {
            groups.map(|suites| self.entry(suites, key)).collect()
        };
        (!self.is_absent).then(|| HEADER.to_owned() + &entries.join("\n"))
    }

    fn entry(&self, suites: &[String], key: &Path) -> String {
        let (mut text, mut fields) = (String::new(), Vec::new());
        if self.is_dnf() {
            text += &format!("[{}]\n", self.name);
            let gpgcheck = u8::from(self.verification != Verification::None).to_string();
            fields.extend([
                ("name", self.name.clone()),
                ("baseurl", self.url.clone()),
                ("enabled", "1".to_owned()),
                ("gpgcheck", gpgcheck),
            ]);
            fields.extend(
                (self.verification == Verification::OwnKey).then(|| ("gpgkey", format!("file://{}", key.display()))),
            );
        } else {
            fields.extend([("Types", self.types.join(" ")), ("URIs", self.url.clone()), ("Suites", suites.join(" "))]);
            fields.extend([("Components", self.components.join(" ")), ("Architectures", self.architectures.join(" "))]);
            fields.extend(suites.first().and_then(|suite| self.apt_verification(suite, key)));
        }
        fields.retain(|(_, value)| !value.is_empty());
        fields.extend(self.options.iter().map(|(name, value)| (name.as_str(), value.clone())));
        for (name, value) in fields {
            text.extend([name, if self.is_dnf() { "=" } else { ": " }, &value, "\n"]);
        }
        text
    }
}
