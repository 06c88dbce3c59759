//! Finds the recipients of the secrets of a graph: the hosts whose layers name them, and the operators.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_base::diagnostic::{Printable, Severity};
use mgmt_base::failure::{Exit, Failure, print_message};
use mgmt_base::plural::counted;
use mgmt_fleet::ssh::survey_fleet;
use mgmt_site::document;
use mgmt_site::facts::HostFacts;
use mgmt_site::fleet::Fleet;
use mgmt_site::mesh_values::MeshValues;
use mgmt_site::secrets::DraftSecret;
use mgmt_site::secrets::{SecretHeader, SecretRecipient};
use mgmt_site::site_files::{USUAL_GRAPH_FILE, is_graph_directory, is_graph_member, list_directory};

use super::other_sites::{OtherSites, OtherSitesKeys, host_key};
use crate::cli::args::RecipientArgs;
use crate::cli::graph::fleet::{OpenedSite, SiteReader, load_fleet, single_host};
use crate::cli::graph::operators::{OPERATORS_FILE, read_operators};
use crate::cli::graph::problems;

/// More hosts than this are only counted.
const NAMED_HOSTS_MAX: usize = 20;

const OTHER_HOSTS_REMEDY: &str = "specify the other hosts with --ssh HOSTS or --mesh FILE";

/// The secrets of one graph.
pub(super) struct SiteSecrets<'a> {
    args: &'a RecipientArgs,
    /// They are asked only if a secret would lose a key.
    other_sites: OnceCell<Result<OtherSites, Failure>>,
    site: OpenedSite,
    mesh: Arc<MeshValues>,
    fleet: Fleet,
    /// Whether this host counts as the only one just because no others are known.
    assumes_single_host: bool,
    pub(super) operators: Vec<SecretRecipient>,
    /// The hosts for each secret file, by its real path.
    pub(super) hosts: BTreeMap<PathBuf, Vec<String>>,
    /// The files that layers read as one text.
    pub(super) whole_files: BTreeSet<PathBuf>,
}

/// The keys for one secret, and their owners in words.
pub(super) struct SecretAudience {
    pub(super) keys: Vec<SecretRecipient>,
    pub(super) description: String,
}

/// An absolute path without symbolic links, as far as it exists.
pub(super) fn real_path(path: &Path) -> PathBuf {
    use mgmt_host::system::paths::{RealPaths, normalize_path};
    RealPaths::default().of_target(&normalize_path(&std::path::absolute(path).unwrap_or_else(|_| path.to_owned())))
}

fn read_version(path: &Path) -> Result<Vec<u8>, Failure> {
    document::read(path).map_err(|problem| Failure::new(Exit::Graph, problem.line(&path.to_string_lossy())))
}

/// The graph in the nearest directory at or above `path`. The file of a module does not count.
pub(super) fn find_graph(path: &Path) -> Result<PathBuf, Failure> {
    let names_secrets = |path: &PathBuf| {
        is_graph_member(path)
            && document::read_text(path).is_ok_and(|text| text.contains("layers:") && text.contains(".age"))
    };
    let in_directory = |directory: &Path| {
        if is_graph_directory(directory) {
            return Some(directory.to_owned());
        }
        match &list_directory(directory).ok()?.into_iter().filter(names_secrets).collect::<Vec<_>>()[..] {
            [only] => Some(only.clone()),
            _ => {
                [USUAL_GRAPH_FILE, "site.yaml"].map(|name| directory.join(name)).into_iter().find(|path| path.is_file())
            }
        }
    };
    let is_module = |directory: &&Path| directory.parent().is_some_and(|parent| parent.ends_with("modules"));
    let found = real_path(path).ancestors().filter(|directory| !is_module(directory)).find_map(in_directory);
    found.ok_or_else(|| {
        Failure::new(
            Exit::Usage,
            format!("there is no graph file at or above {}: specify one with --graph", path.display()),
        )
    })
}

impl<'a> SiteSecrets<'a> {
    pub(super) fn read(graph: &Path, reader: &SiteReader, args: &'a RecipientArgs) -> Result<Self, Failure> {
        let (mut fleet, local_facts) = (Fleet::default(), HostFacts::collect(&reader.options.facts).to_json());
        let mut assumes_single_host = false;
        if args.local {
            fleet.hosts.insert(reader.hostname.clone(), local_facts.clone());
        } else if let Some(list) = &args.login.ssh {
            fleet = survey_fleet(&args.login, list, args.fleet.agent.via.sudo_password_file.clone())?;
        } else if let Some(host) = single_host(&args.fleet) {
            fleet.hosts.insert(host, local_facts.clone());
            assumes_single_host = true;
        } else {
            fleet = load_fleet(&args.fleet).map_err(|failure| {
                if args.fleet.mesh.is_none() {
                    failure.with_hint("Or query the hosts with --ssh HOSTS, or use --local for this host only")
                } else {
                    failure
                }
            })?;
        }
        // Most layers choose by name, so any facts show whether a silent host needs a secret.
        fleet.hosts.extend(fleet.silent.keys().map(|host| (host.clone(), local_facts.clone())));
        let mut site = reader.open(graph)?;
        site.options.site.lists_secrets = true;
        let (mesh, mut hosts) = (site.settle(&fleet)?, BTreeMap::<_, Vec<_>>::new());
        let mut whole_files = BTreeSet::new();
        for host in fleet.hosts.keys() {
            let assembled = site.assemble_for(host, &fleet, &mesh);
            if assembled.expansion.may_lack_secrets {
                problems::print_problems(&assembled.problems);
                return Err(Failure::new(
                    Exit::Graph,
                    format!("cannot tell which secrets {} needs: correct the graph first", Printable(host)),
                ));
            }
            whole_files.extend(assembled.expansion.whole_files.iter().map(|file| real_path(file)));
            assembled
                .expansion
                .secret_files
                .iter()
                .for_each(|file| hosts.entry(real_path(file)).or_default().push(host.clone()));
        }
        let operators = read_operators(&site.options.directory)?.unwrap_or_else(|| {
            let path = site.options.directory.join(OPERATORS_FILE);
            tracing::warn!(
                "there is no {}, so only hosts can decrypt the secrets: put your public SSH key there",
                path.display()
            );
            Vec::new()
        });
        site.options.site.lists_secrets = false;
        Ok(Self {
            site,
            mesh,
            fleet,
            args,
            other_sites: OnceCell::new(),
            assumes_single_host,
            operators,
            hosts,
            whole_files,
        })
    }

    /// The errors that the hosts of a secret would get from this text, and do not have with the one before.
    pub(super) fn new_errors(&mut self, secret: &Path, before: &[u8], plain: &[u8]) -> Vec<String> {
        let path = real_path(secret);
        let mut errors_with = |host: &str, plain: &[u8]| {
            self.site.options.site.draft_secret = Some(DraftSecret { path: path.clone(), plain: plain.to_vec() });
            let problems = self.site.assemble_for(host, &self.fleet, &self.mesh).problems;
            let errors = problems.iter().filter(|problem| problem.severity == Severity::Error);
            let is_in_secret = |place| problems.source(place).is_some_and(|source| source.file.ends_with(".age"));
            errors.map(|error| (error.location.is_some_and(is_in_secret), problems.headline(error))).collect::<Vec<_>>()
        };
        for host in self.hosts.get(&path).into_iter().flatten() {
            let mut errors = errors_with(host, plain);
            if !errors.is_empty() {
                let known = errors_with(host, before);
                // Without a secret, the graph stops before the errors that have nothing to do with it.
                errors.retain(|error| !known.contains(error) && (error.0 || !before.is_empty()));
            }
            if !errors.is_empty() {
                return errors.into_iter().map(|(_, error)| format!("{error} (on {})", Printable(host))).collect();
            }
        }
        Vec::new()
    }

    pub(super) fn audience(&self, secret: &Path, other_sites: OtherSitesKeys) -> Result<SecretAudience, Failure> {
        let (mut keys, mut names, shown) = (self.operators.clone(), Vec::new(), secret.display());
        let hosts = self.hosts.get(&real_path(secret)).map_or(&[][..], Vec::as_slice);
        if hosts.is_empty() {
            let other_way = if self.assumes_single_host { format!(" or {OTHER_HOSTS_REMEDY}") } else { String::new() };
            tracing::warn!(
                "no layer of {} uses {shown} for a known host: add a layer{other_way}, then run `mgmt secret rekey`",
                self.site.options.file
            );
        }
        for host in hosts {
            let key = host_key(&self.fleet.hosts[host]);
            match (self.fleet.silent.get(host).map(|why| Printable(why)), key) {
                (Some(why), _) if !self.args.skip_silent => {
                    let message = format!(
                        "{shown} is unchanged: {host} needs this secret, but the host's key is unknown \
                         ({why}). Try again, or use --mesh FILE or --skip-silent"
                    );
                    return Err(Failure::new(Exit::TryAgain, message));
                }
                (None, Some(key)) => {
                    keys.push(key);
                    names.push(host.clone());
                }
                // A file that is written by hand usually has no keys.
                (None, None) if self.args.fleet.mesh.is_some() => print_message(format_args!(
                    "note: {host} cannot decrypt {shown} yet, because the --mesh file lists no SSH host key for it. \
                     Run `mgmt secret rekey` once the host is enrolled\n"
                )),
                _ => tracing::warn!(
                    "{host} cannot decrypt {shown}: the host reports no ed25519 SSH host key. Run \
                     `ssh-keygen -A` there, and then `mgmt secret rekey`. In FIPS mode, which has no such key, \
                     secrets are not supported"
                ),
            }
        }
        if keys.is_empty() {
            return Err(Failure::new(
                Exit::Failed,
                format!(
                    "there is no key to encrypt {shown} for: put your public SSH key into {OPERATORS_FILE} beside {}",
                    self.site.options.file
                ),
            ));
        }
        if names.len() > NAMED_HOSTS_MAX {
            names = vec![counted(names.len() as u64, "host")];
        }
        names.push(counted(self.operators.len() as u64, "operator"));
        let mut audience = SecretAudience { keys, description: names.join(", ") };
        if secret.exists() {
            self.keep_other_sites(secret, other_sites, &mut audience)?;
            self.check_no_host_loses(secret, secret, &audience.keys)?;
        }
        Ok(audience)
    }

    /// Keeps the hosts of other sites that can decrypt a secret. Counts the keys that it loses.
    fn keep_other_sites(
        &self,
        secret: &Path,
        wanted: OtherSitesKeys,
        audience: &mut SecretAudience,
    ) -> Result<(), Failure> {
        // No key opens a damaged file.
        let Ok(header) = SecretHeader::read(&read_version(secret)?) else { return Ok(()) };
        if header.others(&audience.keys) > 0 && wanted == OtherSitesKeys::Keep {
            let others = self.other_sites.get_or_init(|| OtherSites::ask(self.args, &self.fleet));
            let others = others.as_ref().map_err(Clone::clone)?;
            for (site, keys) in &others.keys {
                let kept: Vec<_> = keys.iter().filter(|key| !header.lacks(key)).cloned().collect();
                if !kept.is_empty() {
                    audience.description += &format!(", {} of the site {site}", counted(kept.len() as u64, "host"));
                    audience.keys.extend(kept);
                }
            }
            if let (lost @ 1.., Some(gap)) = (header.others(&audience.keys), others.gaps.first()) {
                let message = format!(
                    "{}: unchanged, because it would lose {}, possibly of another site's host ({}). Try again, or drop \
                     the keys of all other sites with `mgmt secret rekey --force`",
                    secret.display(),
                    counted(lost as u64, "key"),
                    Printable(gap)
                );
                return Err(Failure::new(Exit::TryAgain, message));
            }
        }
        if let lost @ 1.. = header.others(&audience.keys) {
            audience.description += &format!("; dropped {}", counted(lost as u64, "key"));
        }
        Ok(())
    }

    /// Refuses to drop a key from a version of a secret, unless the user has said which hosts there are.
    pub(super) fn check_no_host_loses(
        &self,
        secret: &Path,
        version: &Path,
        keys: &[SecretRecipient],
    ) -> Result<(), Failure> {
        if !self.assumes_single_host {
            return Ok(());
        }
        let bytes = read_version(version)?;
        // No key opens a damaged file.
        let Ok(lost @ 1..) = SecretHeader::read(&bytes).map(|header| header.others(keys)) else { return Ok(()) };
        let message = format!(
            "{}: unchanged, because {} of another host or a former operator could no longer decrypt it: \
             {OTHER_HOSTS_REMEDY}, or add --local if this host is the only one",
            secret.display(),
            counted(lost as u64, "key")
        );
        Err(Failure::new(Exit::Unavailable, message))
    }
}
