//! The program file of the service: whether another one is installed, and how it takes over this process.

use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mgmt_engine::resource::Fault;
use mgmt_host::system::tools::Tool;
use nix::sys::signal::{SigSet, Signal};

/// The program that runs, even after its file was replaced.
pub const RUNNING_PROGRAM: &str = "/proc/self/exe";
const VERSION_TIMEOUT: Duration = Duration::from_secs(10);

/// The first digits of the hash that the linker has given to this program. It tells builds of one version apart, and needs
/// only the first page of the file.
pub fn build_id() -> Option<String> {
    /// The end of the header of that note in an ELF file: its type and its owner.
    const NOTE: &[u8] = b"\x03\0\0\0GNU\0";
    let mut page = [0; 4096];
    std::fs::File::open(RUNNING_PROGRAM).ok()?.read_exact(&mut page).ok()?;
    let start = page.windows(NOTE.len()).position(|part| part == NOTE)? + NOTE.len();
    page.get(start..start + 4).map(mgmt_base::hex::hex)
}

/// The path by which this program was started.
#[derive(Debug, Clone)]
pub struct InstalledProgram(PathBuf);

impl InstalledProgram {
    /// Finds the path, and accepts the HUP that an earlier program of this process has blocked. Call it before any
    /// thread or child exists: they inherit the signal mask.
    ///
    /// # Errors
    /// /proc is not mounted, or no signal handler can be installed.
    pub fn of_this_process() -> io::Result<Self> {
        // The handler outlives this runtime.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
        drop(runtime.block_on(async { tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup()) })?);
        SigSet::from(Signal::SIGHUP).thread_unblock()?;
        let named = std::env::args_os().next().map(PathBuf::from).filter(|path| path.is_absolute());
        named.map_or_else(std::env::current_exe, Ok).map(Self)
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// The version of the file at the path, unless that is the program that runs.
    ///
    /// # Errors
    /// The file is missing, does not run, or is not mgmt.
    pub async fn other_version(&self) -> Result<Option<String>, Fault> {
        let identity = |path: &Path| {
            path.metadata().map(|file| (file.dev(), file.ino())).map_err(|error| Fault::path("find", path, error))
        };
        if identity(&self.0)? == identity(Path::new(RUNNING_PROGRAM))? {
            return Ok(None);
        }
        let program = Tool::new(self.0.to_string_lossy().into_owned()).within(VERSION_TIMEOUT);
        let output = program.arg("--version").run_successfully().await?.stdout;
        let version = output.strip_prefix("mgmt ").and_then(|rest| rest.split_whitespace().next());
        let version =
            version.ok_or_else(|| Fault::path("use", &self.0, "its --version output is not an mgmt version"))?;
        Ok(Some(version.to_owned()))
    }

    /// Replaces this process by the installed program, or else by the one that runs. Returns only if both fail.
    pub fn restart(&self, is_usable: bool) -> io::Error {
        // Until the new program has a handler, HUP would end it.
        if let Err(error) = SigSet::from(Signal::SIGHUP).thread_block() {
            return error.into();
        }
        let exec =
            |program: &Path| std::process::Command::new(program).arg0(&self.0).args(std::env::args_os().skip(1)).exec();
        if is_usable {
            let error = exec(&self.0);
            tracing::error!("cannot run {}: {error}; restarting the old binary", self.0.display());
        }
        exec(Path::new(RUNNING_PROGRAM))
    }
}
