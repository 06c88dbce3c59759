//! Finds the Python in which Ansible is installed. It reads files and runs nothing.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use mgmt_engine::resource::Fault;
use mgmt_host::system::accounts::Accounts;
use mgmt_host::system::tools::find_tool;

/// `pipx install ansible` links only the second one.
const PROGRAMS: [&str; 2] = ["ansible", "ansible-community"];
/// How much the kernel reads of a script to find its interpreter.
const HEADER_BYTES: u64 = 256;

/// An installed Ansible.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Installation {
    pub(super) python: PathBuf,
    /// The home of the agent's user, which may have settings and collections.
    pub(super) home: PathBuf,
}

impl Installation {
    /// Ignores `PATH` and `HOME`, so that a plan in a shell finds the same Ansible as the service. May block.
    pub(super) fn find(python: Option<&Path>, accounts: &Accounts) -> Result<Self, Fault> {
        let home = accounts.user(&rustix::process::geteuid().as_raw().to_string())?.home;
        if let Some(python) = python {
            return Ok(Self { python: python.to_owned(), home });
        }
        let own = PROGRAMS.iter().map(|name| home.join(".local/bin").join(name)).filter(|path| path.is_file());
        let Some(program) = own.chain(PROGRAMS.into_iter().filter_map(find_tool)).next() else {
            return Err(Fault::missing(
                "Ansible is not installed: add a pkg for ansible, or set `python` to the interpreter in Ansible's \
                 virtual environment",
            ));
        };
        Ok(Self { python: python_of(&program)?, home })
    }
}

fn python_of(program: &Path) -> Result<PathBuf, Fault> {
    let mut header = Vec::new();
    File::open(program)
        .and_then(|file| file.take(HEADER_BYTES).read_to_end(&mut header))
        .map_err(|error| Fault::path("read", program, error))?;
    let header = String::from_utf8_lossy(&header);
    let line = header.lines().next().and_then(|line| line.strip_prefix("#!")).unwrap_or_default();
    let is_python = |word: &&str| word.rsplit('/').next().is_some_and(|name| name.contains("python"));
    // pip writes a shell script if the path of its Python is long or has a space.
    let beside = || Some(program.canonicalize().ok()?.with_file_name("python3")).filter(|path| path.is_file());
    let python = line.split_whitespace().find(is_python).and_then(find_tool).or_else(beside);
    python.ok_or_else(|| Fault::missing(format!("cannot tell which Python runs {}: set `python`", program.display())))
}
