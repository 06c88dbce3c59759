//! The work on packages besides installing and removing named ones: fresh lists, upgrades, holds, purges and answers.
//!
//! Changes take turns with the transactions of the queue. If a future is dropped, a tool that has started runs to its end.

use std::collections::BTreeSet;
use std::sync::Arc;

use mgmt_engine::resource::{Fault, Signal, SignalReceiver, VertexTicket};
use parking_lot::Mutex;

use crate::system::packages::apt::{self, AptBackend};
use crate::system::packages::backend::PackageBackend;
use crate::system::packages::change::{PackageChange, StatesByPackage, UpgradePreview, UpgradeStep};
use crate::system::packages::dnf::{self, DnfBackend};
use crate::system::packages::dpkg::debconf;
use crate::system::packages::file_cache::FileSetVersion;
use crate::system::packages::model::{CurrentPackageState, DesiredPackageState, Provider, WatchedPath, list_packages};
use crate::system::packages::watchers::ActiveProvider;
use crate::system::watches::{FileWatchGuard, FileWatches};

/// The tool of one provider.
pub struct PackageMaintenance<'a> {
    provider: Provider,
    active: &'a ActiveProvider,
    tool: &'a tokio::sync::Mutex<()>,
}

impl<'a> PackageMaintenance<'a> {
    pub(super) fn new(provider: Provider, active: &'a ActiveProvider, tool: &'a tokio::sync::Mutex<()>) -> Self {
        Self { provider, active, tool }
    }

    pub async fn state(&self, name: &str) -> Result<CurrentPackageState, Fault> {
        Ok(self.active.backend.current_states(&[name]).await?.remove(name).unwrap_or_default())
    }

    /// Whether the lists are missing, or older than a source.
    pub fn lacks_lists(&self) -> bool {
        self.active.backend.lacks_lists()
    }

    /// Refreshes the lists, however recent they are.
    pub async fn refresh_lists(&self) -> Result<(), Fault> {
        let _tool = self.tool.lock().await;
        match &*self.active.backend {
            PackageBackend::Apt(apt) => apt.refresh_limit.lift(),
            PackageBackend::Dnf(dnf) => dnf.refresh_limit.lift(),
            _ => {}
        }
        match self.active.backend.refresh_lists().await {
            Some(error) => Err(Fault::new(format!("cannot refresh all package lists: {error}"))),
            None if self.lacks_lists() => Err(Fault::new(
                "there are no current package lists after a refresh: check the sources with `apt-get update`",
            )),
            None => Ok(()),
        }
    }

    /// Raises the signal when there are new lists.
    pub fn watch_lists(&self, watches: &FileWatches, signal: &Signal) -> Result<Vec<FileWatchGuard>, Fault> {
        let known = Mutex::new(lists_version(self.provider));
        let filter =
            Signal::without_vertex(Arc::new(NewLists { provider: self.provider, known, signal: signal.clone() }), 0);
        let watch =
            |(WatchedPath::Path(path) | WatchedPath::Tree(path)): WatchedPath| watches.watch_tree(&path, &filter);
        self.active.backend.watched_paths(true).into_iter().map(watch).collect()
    }

    /// Whether apt has the package only as a dependency of others.
    pub async fn is_automatic(&self, name: &str) -> Result<bool, Fault> {
        let PackageBackend::Apt(apt) = &*self.active.backend else { return Ok(false) };
        let database = apt.dpkg.read().await?;
        Ok(apt.marks.contains(name, database.native()).await? && self.state(name).await?.provided_by.is_none())
    }

    /// Keeps `apt autoremove` from removing the package.
    pub async fn mark_manual(&self, name: &str) -> Result<(), Fault> {
        let PackageBackend::Apt(apt) = &*self.active.backend else { return Ok(()) };
        apt.marks.request_manual(name);
        let _tool = self.tool.lock().await;
        // An earlier caller has marked this package along with its own, unless that failed.
        if self.is_automatic(name).await? {
            let requested = apt.marks.take_requested();
            let names = BTreeSet::from_iter(requested.iter().map(String::as_str).chain([name]));
            AptBackend::mark("manual", &Vec::from_iter(names)).await?;
        }
        Ok(())
    }

    pub async fn set_hold(&self, name: &str, is_held: bool) -> Result<(), Fault> {
        let _tool = self.tool.lock().await;
        AptBackend::mark(if is_held { "hold" } else { "unhold" }, &[name]).await
    }

    /// Purges a package that is removed already. In one step, apt would purge the packages that depend on it too.
    pub async fn purge(&self, name: &str) -> Result<(), Fault> {
        let PackageBackend::Apt(apt) = &*self.active.backend else { return Err(Fault::new("only apt can purge")) };
        let _tool = self.tool.lock().await;
        if !self.state(name).await?.has_leftovers {
            return Ok(());
        }
        let arguments = ["--no-auto-remove", "purge", "--", name].map(str::to_owned);
        apt.run_apt_get(&arguments).await.map_err(|error| Fault::new(error.message_for(name)))
    }

    pub async fn reconfigure(&self, package: &PackageChange) -> Result<(), Fault> {
        let _tool = self.tool.lock().await;
        debconf::store(&package.name, &package.answers).await?;
        debconf::reconfigure(&package.name).await
    }

    /// The packages that dpkg has left half done. apt passes over some of them.
    pub async fn unfinished(&self) -> Result<Vec<String>, Fault> {
        let PackageBackend::Apt(apt) = &*self.active.backend else { return Ok(Vec::new()) };
        Ok(apt.dpkg.read().await?.unfinished())
    }

    /// What a step would do, without the changes that other resources would undo. Cancel safe.
    pub async fn preview(&self, step: UpgradeStep) -> Result<UpgradePreview, Fault> {
        let mut kept = StatesByPackage::new();
        let providers = self.wanted_providers().await?;
        loop {
            let preview = match self.provider {
                Provider::Apt => apt::simulate_upgrade(step, &kept).await,
                _ => dnf::simulate_upgrade(step, &kept).await,
            };
            let preview = preview.map_err(|error| Fault::new(error.message))?;
            let contested = self.contested(&preview, &providers);
            if contested.is_empty() {
                return Ok(UpgradePreview { kept_back: self.not_held(&preview.kept_back).await?, ..preview });
            }
            if contested.iter().all(|name| kept.contains_key(name)) {
                let names = list_packages(&contested);
                return Err(Fault::new(format!(
                    "it would change {names}, which conflicts with the graph: change those pkg resources first"
                )));
            }
            let names: Vec<_> = contested.iter().map(String::as_str).collect();
            kept.extend(self.active.backend.current_states(&names).await?);
        }
    }

    /// Those of these packages whose version neither a hold nor the graph decides.
    async fn not_held(&self, names: &[String]) -> Result<Vec<String>, Fault> {
        let wanted = self.active.wanted.of_provider(self.provider);
        let mut found = Vec::new();
        for name in names {
            if !wanted.iter().any(|it| it.name == *name && it.has_fixed_version()) && !self.state(name).await?.held {
                found.push(name.clone());
            }
        }
        Ok(found)
    }

    /// The installed packages that stand for the virtual ones which resources want.
    async fn wanted_providers(&self) -> Result<Vec<String>, Fault> {
        let wanted = self.active.wanted.of_provider(self.provider);
        let installed = wanted.iter().filter(|change| change.wanted != DesiredPackageState::Uninstalled);
        let names: Vec<_> = installed.map(|change| change.name.as_str()).collect();
        Ok(self.active.backend.current_states(&names).await?.into_values().filter_map(|it| it.provided_by).collect())
    }

    /// The packages of a preview that a resource wants otherwise.
    fn contested(&self, preview: &UpgradePreview, providers: &[String]) -> Vec<String> {
        let mut fixed = self.active.wanted.of_provider(self.provider);
        fixed.retain(PackageChange::has_fixed_version);
        let is_fixed =
            |name: &&String| fixed.iter().any(|other| other.name.split(':').next() == name.split(':').next());
        let needed =
            preview.removed.iter().filter(|name| providers.contains(name) || self.active.wanted.wants_installed(name));
        preview.upgraded.iter().filter(is_fixed).chain(needed).cloned().collect()
    }

    /// Runs a step if `allow` accepts the removal of the packages that no resource names. Returns what it has done.
    pub async fn upgrade(
        &self,
        step: UpgradeStep,
        allow: impl FnOnce(BTreeSet<String>) -> Result<(), Fault>,
    ) -> Result<UpgradePreview, Fault> {
        let _tool = self.tool.lock().await;
        let preview = self.preview(step).await.map_err(Fault::untouched)?;
        if preview.is_empty() {
            return Ok(preview);
        }
        allow(preview.removed.iter().filter(|name| !self.active.wanted.is_named(name)).cloned().collect())?;
        let run = async {
            match &*self.active.backend {
                PackageBackend::Apt(apt) => apt.run_upgrade(&preview).await,
                _ => DnfBackend::run_upgrade(&preview).await,
            }
        };
        let (result, is_untouched) = self.active.backend.observe(Box::pin(run)).await;
        let Err(error) = result else { return Ok(preview) };
        let about_package = error.by_package.first_key_value().map(|(name, why)| format!("{name}: {why}"));
        Err(Fault::new(about_package.unwrap_or(error.message)).untouched_if(is_untouched))
    }
}

/// Passes on only the events that have changed a list. Each run of the tool causes others, also one that fails.
struct NewLists {
    provider: Provider,
    known: Mutex<FileSetVersion>,
    signal: Signal,
}

impl SignalReceiver for NewLists {
    fn raised(&self, _: &[VertexTicket]) {
        let present = lists_version(self.provider);
        let known = std::mem::replace(&mut *self.known.lock(), present.clone());
        if known != present {
            self.signal.raise();
        }
    }

    fn ticked(&self, _: VertexTicket) {}
}

fn lists_version(provider: Provider) -> FileSetVersion {
    match provider {
        Provider::Apt => FileSetVersion::of(&[apt::sources::LISTS_DIR, "/etc/apt/preferences.d"]),
        _ => FileSetVersion::of(&dnf::list_files()),
    }
}
