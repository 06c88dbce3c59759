//! What only a view of all hosts shows: patterns and value files that fit no host, and secrets that need a rekey.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use mgmt_base::plural::{counted, some_of};
use mgmt_site::assemble::AssembledGraph;
use mgmt_site::deploy_settings::DeploySettings;
use mgmt_site::document;
use mgmt_site::fleet::Fleet;
use mgmt_site::host_choice::review::SitePatterns;
use mgmt_site::secrets::{SecretHeader, SecretRecipient};
use mgmt_site::site_files::list_directory;

use super::fleet::OpenedSite;
use super::operators::{OPERATORS_FILE, read_operators};

/// What the expansions for all hosts have used.
#[derive(Default)]
pub(super) struct FleetReview {
    patterns: SitePatterns,
    value_files: BTreeSet<PathBuf>,
    /// The hosts of each secret file.
    secrets: BTreeMap<PathBuf, Vec<String>>,
}

impl FleetReview {
    pub(super) fn add(&mut self, host: &str, AssembledGraph { expansion, problems, .. }: &AssembledGraph) {
        self.patterns.merge(expansion.host_patterns(problems));
        self.value_files.extend(expansion.host_value_files.iter().cloned());
        expansion
            .secret_files
            .iter()
            .for_each(|file| self.secrets.entry(file.clone()).or_default().push(host.to_owned()));
    }

    /// `has_all_hosts` tells whether each host of the fleet was added.
    pub(super) fn warnings(&self, site: &OpenedSite, fleet: &Fleet, has_all_hosts: bool) -> Vec<String> {
        let shown = |path: &Path| path.strip_prefix(&site.options.directory).unwrap_or(path).display().to_string();
        let (mut warnings, has_all_hosts) = (Vec::new(), has_all_hosts && fleet.silent.is_empty());
        if has_all_hosts {
            let known = fleet.known_hosts();
            let mut unmatched = known.review_site(&self.patterns);
            match site.site.path().map_or(Ok(Vec::new()), DeploySettings::of_graph) {
                Ok(settings) => unmatched.extend(settings.iter().flat_map(|it| it.review_health_checks(&known))),
                Err(error) => warnings.push(format!("cannot read the site's health checks: {error}")),
            }
            let unmatched = mgmt_fleet::patterns::log_notes(unmatched);
            warnings.extend(unmatched.into_iter().map(|it| it.message));
            for file in self.unread_value_files(site) {
                warnings.push(format!(
                    "{} is not used by any host: check its name, extension and capitalization",
                    shown(&file)
                ));
            }
        }
        let operators = match self.secrets.is_empty() {
            true => Vec::new(),
            false => read_operators(&site.options.directory)
                .map_err(|failure| warnings.push(failure.to_string()))
                .ok()
                .flatten()
                .unwrap_or_default(),
        };
        for (file, hosts) in &self.secrets {
            // A file that cannot be read is an error of each of its hosts.
            let Some(header) = document::read(file).ok().and_then(|bytes| SecretHeader::read(&bytes).ok()) else {
                continue;
            };
            let key_of =
                |host: &String| SecretRecipient::parse(fleet.hosts[host]["ssh_host_keys"]["ed25519"].as_str()?);
            let host_keys: Vec<_> = hosts.iter().filter_map(|host| Some((host.clone(), key_of(host)?))).collect();
            let mut lacking: Vec<_> =
                host_keys.iter().filter(|(_, key)| header.lacks(key)).map(|(host, _)| host.clone()).collect();
            let new_operators = operators.iter().filter(|key| header.lacks(key)).count();
            lacking.extend(
                (new_operators > 0).then(|| format!("{} in {OPERATORS_FILE}", counted(new_operators as u64, "key"))),
            );
            if !lacking.is_empty() {
                warnings.push(format!(
                    "{} cannot be decrypted by {}: run `mgmt secret rekey`",
                    shown(file),
                    some_of(&lacking)
                ));
            }
            let are_all_known = has_all_hosts && host_keys.len() == hosts.len();
            let keys: Vec<_> = host_keys.into_iter().map(|(_, key)| key).chain(operators.iter().cloned()).collect();
            if let (others @ 1.., true) = (header.others(&keys), are_all_known) {
                warnings.push(format!(
                    "{} is still encrypted for {} that no current host or operator owns: run `mgmt secret rekey`. If \
                     that drops a key, rotate the secret. The keys of other known sites stay",
                    shown(file),
                    counted(others as u64, "key")
                ));
            }
        }
        warnings
    }

    /// The files beside those that layers choose by host. Among other files, only one with nearly such a name counts.
    fn unread_value_files(&self, site: &OpenedSite) -> Vec<PathBuf> {
        let stem = |path: &Path| {
            let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
            let name = name.trim_end_matches(".age");
            (name.strip_suffix(".yaml").or(name.strip_suffix(".yml")).map(str::to_owned), name.to_owned())
        };
        let wanted: BTreeSet<_> =
            self.value_files.iter().map(|path| (path.parent(), stem(path).0.unwrap_or_else(|| stem(path).1))).collect();
        let (read, directories) =
            (site.site.paths(), wanted.iter().filter_map(|(directory, _)| *directory).collect::<BTreeSet<_>>());
        let mut unread = Vec::new();
        for directory in directories {
            let has_other_files =
                read.iter().any(|path| path.parent() == Some(directory) && !self.value_files.contains(path));
            for file in list_directory(directory)
                .unwrap_or_default()
                .into_iter()
                .filter(|file| !read.contains(file) && file.is_file())
            {
                let (of_yaml, name) = stem(&file);
                let is_hidden = name.starts_with('.');
                if (of_yaml.is_some() && !has_other_files && !is_hidden)
                    || wanted.contains(&(Some(directory), of_yaml.unwrap_or(name)))
                {
                    unread.push(file);
                }
            }
        }
        unread
    }
}
