//! Runs `getent` as a child process: it is linked to the machine's own libc, and can load the machine's NSS plugins.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use mgmt_engine::resource::Fault;
use tokio::process::Command;

use crate::system::blocking::block_on;
use crate::system::process::{BackgroundProcesses, ChildProcess, ProcessRole, RunLimits};

/// The limit for an answer; a group with ten thousand members fits.
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// The exit status for a key that does not exist.
const NO_SUCH_KEY: i32 = 2;

/// Finds the program; `None` if this machine lacks it.
pub fn find() -> Option<PathBuf> {
    let paths = ["/usr/bin/getent", "/bin/getent", "/run/current-system/sw/bin/getent"];
    paths.map(PathBuf::from).into_iter().find(|path| path.exists())
}

/// The lines for `key` in `table`; `None` if there are none.
pub(crate) fn run_getent(
    program: &Path,
    table: &str,
    key: &str,
    time_limit: Duration,
) -> Result<Option<String>, Fault> {
    // The getent of musl knows no `--`, so an option would not be taken as a key. No account or host has such a name.
    if key.starts_with('-') {
        return Ok(None);
    }
    let what = || format!("getent {table} {key}");
    let mut command = Command::new(program);
    command.args([table, key]).env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").env("LANG", "C.UTF-8");
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let limits = RunLimits { time: Some(time_limit), output_bytes: Some(ANSWER_BYTES_MAX), stop: None };
    let mut output = Vec::new();
    let result = block_on(async {
        let child = ChildProcess::start(&mut command, ProcessRole::Lookup).await?;
        Ok(child.finish(&[], limits, BackgroundProcesses::Keep, &mut |_, bytes| output.extend(bytes)).await)
    });
    let result = result.map_err(|error| Fault::path("run", program, error))?;
    let status = result.map_err(|why| Fault::new(format!("{} {why}", what())))?;
    match status.code() {
        Some(0) => Ok(Some(String::from_utf8_lossy_owned(output))),
        Some(NO_SUCH_KEY) => Ok(None),
        _ => Err(Fault::new(format!("{} ended with {status}", what()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_has_limits() {
        let run = |program: &str| run_getent(Path::new(program), "table", "key", Duration::from_secs(60));
        assert_eq!(run("/bin/echo").unwrap().unwrap(), "table key\n");
        assert_eq!(run("/usr/bin/yes").unwrap_err().to_string(), "getent table key printed more than 1 MiB");
        assert!(run("/bin/false").unwrap_err().to_string().starts_with("getent table key ended with "));
        assert!(run("/no/such/getent").unwrap_err().to_string().starts_with("cannot run /no/such/getent: "));
        let option = run_getent(Path::new("/bin/echo"), "table", "--help", Duration::from_secs(60));
        assert_eq!(option, Ok(None));
    }

    #[test]
    fn it_can_be_asked_inside_any_runtime() {
        for mut builder in [tokio::runtime::Builder::new_current_thread(), tokio::runtime::Builder::new_multi_thread()]
        {
            let ask = async { run_getent(Path::new("/bin/echo"), "a", "b", Duration::from_secs(60)) };
            assert_eq!(builder.build().unwrap().block_on(ask).unwrap().unwrap(), "a b\n");
        }
    }
}
