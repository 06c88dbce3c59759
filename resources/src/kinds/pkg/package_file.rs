//! A package in a file on this host or on a server. No tool reads the file before its checksum is verified.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use mgmt_engine::resource::{Fault, PlannedEffects, StopSignal};
use mgmt_host::HostServices;
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::system::checksum::Checksum;
use mgmt_host::system::packages::change::{PackageChange, PackageOrigin};
use mgmt_host::system::packages::model::{CurrentPackageState, DesiredPackageState, Provider};
use mgmt_host::system::packages::scratch_directory;
use mgmt_host::system::paths::normalize_path;
use mgmt_host::system::paths::resolver;
use mgmt_host::system::tools::Tool;
use tempfile::TempDir;

use crate::kind::{DependencyKey, PackageStep, ParamProblem, Params};
use crate::kinds::download::remote_file::RemoteFile;

/// The largest packages, those with drivers for graphics cards, have half of this.
const BYTES_MAX: u64 = 8 << 30;
/// Under this name, the checksum and the version of each package's last download are saved.
const SAVED_STATE_KIND: &str = "pkg";

#[derive(Debug, PartialEq)]
pub(super) struct PackageFile {
    place: FilePlace,
    sha256: Option<Checksum>,
    provider: Provider,
}

#[derive(Debug, PartialEq)]
enum FilePlace {
    Local(PathBuf),
    Remote(RemoteFile),
}

impl PackageFile {
    /// Takes the parameters, and sets the origin of `package`.
    pub(super) fn parse(
        params: &mut Params,
        package: &mut PackageChange,
        provider: Provider,
    ) -> Result<Option<Self>, ParamProblem> {
        let sha256 = params.non_empty_text("sha256").as_deref().map(Checksum::parse).transpose();
        let sha256 = sha256.map_err(|why| ParamProblem::new("sha256", why))?;
        let place = match (params.non_empty_text("source"), params.non_empty_text("url"), sha256) {
            (None, None, None) => return Ok(None),
            (None, None, Some(_)) => return Err(ParamProblem::new("sha256", "needs a file: give `source` or `url`")),
            (Some(_), Some(_), _) => {
                return Err(ParamProblem::new("url", "cannot be combined with source: give only one of them"));
            }
            (None, Some(_), None) => {
                return Err(ParamProblem::new(
                    "sha256",
                    "is required with url, because the package runs scripts as root",
                ));
            }
            (Some(path), None, _) => FilePlace::Local(normalize_path(Path::new(&path))),
            (None, Some(url), _) => {
                FilePlace::Remote(RemoteFile::parse(&url).map_err(|why| ParamProblem::new("url", why))?)
            }
        };
        match package.wanted {
            DesiredPackageState::Uninstalled => Ok(None),
            DesiredPackageState::Newest => Err(ParamProblem::new(
                "state",
                "cannot be newest, because the file decides the version: write `installed`",
            )),
            _ => {
                package.origin = PackageOrigin::UnreadFile;
                Ok(Some(Self { place, sha256, provider }))
            }
        }
    }

    pub(super) fn path(&self) -> Option<&Path> {
        match &self.place {
            FilePlace::Local(path) => Some(path),
            FilePlace::Remote(_) => None,
        }
    }

    pub(super) fn dependency(&self) -> Option<DependencyKey> {
        match &self.place {
            FilePlace::Local(path) => Some(DependencyKey::Path(path.clone())),
            FilePlace::Remote(file) => file.is_secure().then_some(DependencyKey::PackageStep(PackageStep::TlsSupport)),
        }
    }

    /// The tools take an argument with another ending for the name of a package.
    fn ending(&self) -> &'static str {
        if self.provider == Provider::Apt { "deb" } else { "rpm" }
    }

    /// The change with the version of the file, as far as that is known without a download.
    pub(super) async fn known_change(
        &self,
        package: &PackageChange,
        host: &HostServices,
        planned: &PlannedEffects,
    ) -> Result<PackageChange, Fault> {
        let mut change = package.clone();
        match (self.path(), self.sha256) {
            _ if package.wanted != DesiredPackageState::Installed => {}
            (Some(path), _) if planned.effect_on(path).is_none() => {
                return host.packages.read_file(Box::pin(self.read(path, package))).await.map(|(change, _)| change);
            }
            (_, Some(checksum)) => {
                let record = host.saved_state.get(SAVED_STATE_KIND, &package.name);
                let record = record.map_err(|error| Fault::new(format!("cannot read the saved version: {error}")))?;
                if let Some(version) =
                    String::from_utf8_lossy(&record.unwrap_or_default()).strip_prefix(&format!("{checksum} "))
                {
                    change.wanted = DesiredPackageState::Version(version.to_owned());
                }
            }
            (_, None) => {}
        }
        Ok(change)
    }

    /// The change that installs a verified copy, and the directory of that copy. No other user can replace it.
    pub(super) async fn fetch(
        &self,
        package: &PackageChange,
        host: &HostServices,
        stop: &StopSignal,
    ) -> Result<(PackageChange, TempDir), Fault> {
        let directory = scratch_directory(0o700)?;
        // The errors of dpkg name the file, and are assigned to the package by the part before `_`.
        let copy = directory.path().join(format!("{}_file.{}", plain_name(package), self.ending()));
        match &self.place {
            FilePlace::Remote(file) => file.fetch(&copy, BYTES_MAX, stop).await?,
            FilePlace::Local(path) => {
                let (from, to) = (path.clone(), copy.clone());
                run_blocking(move || io::copy(&mut resolver::open_file(&from)?, &mut File::create_new(to)?))
                    .await?
                    .map_err(|error| Fault::path("copy", path, error))?;
            }
        }
        let (change, version) = self.read(&copy, package).await?;
        if let Some(checksum) = self.sha256 {
            let saved =
                host.saved_state.save(SAVED_STATE_KIND, &package.name, format!("{checksum} {version}").as_bytes());
            saved.map_err(|error| Fault::new(format!("cannot save the version of the file: {error}")))?;
        }
        Ok((change, directory))
    }

    /// Verifies a file. Returns the change that installs it, and its version.
    async fn read(&self, path: &Path, package: &PackageChange) -> Result<(PackageChange, String), Fault> {
        let file = resolver::open_file(path).map_err(|error| Fault::path("read", path, error))?;
        if let Some(wanted) = self.sha256 {
            let found =
                run_blocking(move || Checksum::read(file)).await?.map_err(|error| Fault::path("read", path, error))?;
            if found != wanted {
                return Err(Fault::new(format!(
                    "the package file has the checksum {found}, not {wanted}: check the file and `sha256`"
                )));
            }
        }
        let tool = match self.provider {
            Provider::Apt => Tool::new("dpkg-deb").args(["--show", "--showformat=${Package} ${Version}"]),
            _ => Tool::new("rpm").args([
                "-qp",
                "--nosignature",
                "--nomanifest",
                "--qf",
                "%{NAME} %{EPOCHNUM}:%{VERSION}-%{RELEASE}",
            ]),
        };
        let text = tool.arg(path).run_successfully().await?.stdout;
        let (name, version) = text.split_once(' ').unwrap_or_default();
        let version = version.strip_prefix("0:").unwrap_or(version).to_owned();
        if name != plain_name(package) {
            return Err(Fault::new(format!(
                "the package file contains the package {name}: give the resource that name"
            )));
        }
        let contained = CurrentPackageState { version: Some(version.clone()), ..CurrentPackageState::default() };
        if let Some(difference) = package.wanted.difference(&contained, None) {
            return Err(Fault::new(format!("the version in the package file {difference}: correct `state`")));
        }
        let mut change = PackageChange { wanted: DesiredPackageState::Version(version.clone()), ..package.clone() };
        if path.extension().is_some_and(|ending| ending == self.ending()) {
            change.origin = PackageOrigin::File(path.to_string_lossy().into_owned());
        }
        Ok((change, version))
    }
}

fn plain_name(package: &PackageChange) -> &str {
    package.name.split(':').next().unwrap_or_default()
}
