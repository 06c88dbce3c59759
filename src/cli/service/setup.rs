//! `mgmt setup`: installs, upgrades and removes the service where there is no package.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use mgmt_agent::prune::LedgerFile;
use mgmt_agent::service::program::RUNNING_PROGRAM;
use mgmt_agent::service::unit::{LOCAL_UNIT, PACKAGED_UNITS, SETUP_PROGRAM, UNIT_MARK, UNIT_TEXT};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::system_prefix;
use mgmt_host::system::files::{Durability, if_present, ignore_missing, paths_in, replace_file};
use mgmt_host::system::selinux;
use rustix::fs::FileType;

use crate::cli::args::SetupArgs;
use crate::cli::service::votes;

enum SetupStep {
    CreateDirectory(&'static str),
    CopyProgram,
    WriteUnit,
    ForgetService,
    Remove(&'static str),
    Systemctl(&'static str),
}

pub(in crate::cli) fn run(args: &SetupArgs) -> Result<Exit, Failure> {
    if args.forget_service {
        return forget_service().map(|()| Exit::Done);
    }
    let (steps, ending) = plan_steps(args.remove)?;
    if !args.dry_run && !steps.is_empty() && !rustix::process::geteuid().is_root() {
        return Err(Failure::new(Exit::NotAllowed, "only root can change services: use sudo"));
    }
    if args.remove && !steps.is_empty() {
        votes::hand_over(args)?;
    }
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    for step in steps {
        let text = step.describe();
        Failure::unless_closed(writeln!(io::stdout(), "{}{text}", if args.dry_run { "would " } else { "" }))?;
        if !args.dry_run {
            step.carry_out().map_err(|error| Failure::new(Exit::Failed, format!("cannot {text}: {error}")))?;
        }
    }
    Failure::unless_closed(writeln!(io::stdout(), "{}", if args.dry_run { "Nothing was changed." } else { ending }))
        .map(|()| Exit::Done)
}

/// Otherwise no `apply` could ever prune under the name that the service has had.
fn forget_service() -> Result<(), Failure> {
    let prefix = system_prefix();
    let hosts = paths_in(&prefix).map_err(|error| Failure::path("read", &prefix, &error))?;
    hosts.iter().try_for_each(|host| LedgerFile::in_directory(host).forget_service())
}

/// The steps, and the sentence after them.
fn plan_steps(removes: bool) -> Result<(Vec<SetupStep>, &'static str), Failure> {
    use SetupStep::{CopyProgram, CreateDirectory, ForgetService, Remove, Systemctl, WriteUnit};
    let unit =
        if_present(fs::read(LOCAL_UNIT)).map_err(|error| Failure::path("read", Path::new(LOCAL_UNIT), &error))?;
    let is_own = unit.map(|unit| unit.starts_with(UNIT_MARK.as_bytes()));
    let refusal = match (is_own, PACKAGED_UNITS.iter().find(|unit| Path::new(unit).exists())) {
        (Some(true), _) if removes => {
            let steps = vec![
                Systemctl("disable --now mgmt"),
                Remove(LOCAL_UNIT),
                Remove(SETUP_PROGRAM),
                Systemctl("daemon-reload"),
                ForgetService,
            ];
            return Ok((steps, "Removed the mgmt service. /etc/mgmt and /var/lib/mgmt were kept."));
        }
        (_, Some(unit)) => format!("{unit} belongs to a package: upgrade or remove mgmt with the package manager"),
        (Some(false), _) => format!(
            "{LOCAL_UNIT} was not written by `mgmt setup`: run `systemctl disable --now mgmt`, and move that file away"
        ),
        (None, _) if removes => return Ok((Vec::new(), "The mgmt service is not installed.")),
        _ if !matches!(sd_notify::booted(), Ok(true)) => {
            "systemd is not running: configure your init system to start `mgmt agent`".to_owned()
        }
        _ => {
            let mut steps =
                Vec::from(["/etc/mgmt/graph.d", "/etc/mgmt/agent.d", "/usr/local/bin"].map(CreateDirectory));
            steps.extend([
                CopyProgram,
                WriteUnit,
                Systemctl("daemon-reload"),
                Systemctl("enable mgmt"),
                Systemctl("reload-or-restart mgmt"),
            ]);
            return Ok((
                steps,
                "The agent is running. Next, run `mgmt init DIR` to create a site and see how to install it.",
            ));
        }
    };
    Err(Failure::new(Exit::Failed, refusal))
}

impl SetupStep {
    fn describe(&self) -> String {
        match self {
            Self::CreateDirectory(path) => format!("create {path}"),
            Self::CopyProgram => format!("copy this binary to {SETUP_PROGRAM}"),
            Self::WriteUnit => format!("write {LOCAL_UNIT}"),
            Self::ForgetService => "record in the ledger that the agent was removed".to_owned(),
            Self::Remove(path) => format!("remove {path}"),
            Self::Systemctl(arguments) => format!("run systemctl {arguments}"),
        }
    }

    fn carry_out(&self) -> io::Result<()> {
        let write = |path: &str, mode, bytes: &[u8]| match fs::read(path) {
            Ok(present) if present == bytes => Ok(()),
            _ => {
                let replace = || replace_file(Path::new(path), mode, Durability::Durable, |file| file.write_all(bytes));
                selinux::creating(Path::new(path), FileType::RegularFile, replace).map_err(io::Error::other)?.map(drop)
            }
        };
        match self {
            Self::CreateDirectory(path) => fs::create_dir_all(path),
            Self::CopyProgram => write(SETUP_PROGRAM, 0o755, &fs::read(RUNNING_PROGRAM)?),
            Self::WriteUnit => write(
                LOCAL_UNIT,
                0o644,
                format!("{UNIT_MARK}{}", UNIT_TEXT.replace("/usr/bin/mgmt", SETUP_PROGRAM)).as_bytes(),
            ),
            Self::ForgetService => forget_service().map_err(|failure| io::Error::other(failure.to_string())),
            Self::Remove(path) => ignore_missing(fs::remove_file(path)),
            Self::Systemctl(arguments) => {
                match std::process::Command::new("systemctl").args(arguments.split(' ')).status()? {
                    status if status.success() => Ok(()),
                    status => Err(io::Error::other(status.to_string())),
                }
            }
        }
    }
}
